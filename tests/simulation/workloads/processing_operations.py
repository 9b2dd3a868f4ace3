"""What operators, callbacks and unusual input do to a service that runs process(): docs/processing.rst."""

import asyncio
import contextlib
import functools

import kiel
from kiel.handlers.failures.dead_letters import for_replay
from kiel.protocol import records
from kiel.testing.state import batch_format
from kiel.testing.state.errors import InjectedError, codes
from tests.simulation.faults import moments
from tests.simulation.faults.scope import overridden, registered
from tests.simulation.history import COMMITTED, record_id
from tests.simulation.workloads.groups import GROUP, INPUT, OUTPUT
from tests.simulation.workloads.operated_service import RETRY_DELAY_MS, OperatedService
from tests.simulation.workloads.operation import CLOSE_MS, step
from tests.simulation.workloads.processing_handlers import DependencyDown

DEFAULT_METADATA_BYTES = 4096
BUSY_KEY_RECORDS = 130
# {API: a retriable error}
UNAVAILABLE = dict(
    offset_commit="COORDINATOR_LOAD_IN_PROGRESS",
    produce="NOT_ENOUGH_REPLICAS",
    fetch="KAFKA_STORAGE_ERROR",
    offset="NOT_LEADER_OR_FOLLOWER",
)
READ_APIS = ("fetch", "offset_commit", "txn_offset_commit")
# process() must refuse each of these, and leave the consumer usable.
WRONG_OPTIONS = (
    dict(retry_later_ms=[2000, 1000]),
    dict(retry_later_ms=[1000], ordering="partition"),
    dict(retry_topic="{topic}-retry"),
    dict(retry_topic="{topic} {delay}"),
    dict(dead_letter_topic="{topic}"),
    dict(dead_letter_topic="{topic}-{delay}"),
    dict(dead_letter_topic=INPUT),
    dict(dead_letter_topic="{topic}" + "x" * 245),
    dict(dont_retry=ValueError, outage_errors=ValueError),
    dict(dont_retry="ValueError"),
    dict(executor=4),
    dict(handler=None),
)


async def run(world):
    await ProcessingOperation(world).run()


class ProcessingOperation(OperatedService):
    STEP_COUNT = 5
    RETRY_TOPIC_STEPS = (
        "recover_key",
        "reset_offsets",
        "lose_retries",
        "overflow_retry_topic",
        "deny_retry_topic",
        "inherit_retries",
    )
    TRANSACTION_STEPS = ("filter_output", "interrupt_commit", "refuse_resent_output")
    PATTERN_STEPS = ("add_topics",)

    def __init__(self, world):
        super().__init__(world)
        pick = self.random.choice
        options = self.options
        # Every service depends on what these steps test.
        favoured = pick(["stop_in_writes", None if self.is_transactional else "refuse_requests"])
        if favoured not in (None, *self.steps):
            self.steps[-1] = favoured
        if {"add_partition", "add_topics", "recreate_topic"}.intersection(self.steps):
            world.settings.client["metadata_max_age_ms"] = 3000
        if {"hang_handler", "ask_for_backoff"}.intersection(self.steps):
            options.update(max_attempts=2, batch_size=None)
        self._metadata_bytes = DEFAULT_METADATA_BYTES
        if "overtake_keys" in self.steps:
            self._metadata_bytes = pick([DEFAULT_METADATA_BYTES, *([140, 300] if self.is_transactional else [40])])
        self.state.broker_configs.static["offset.metadata.max.bytes"] = str(self._metadata_bytes)
        self.settings["offset_refresh_ms"] = pick([5000, 3600000])
        self._prepare_cluster()
        if self._metadata_bytes == DEFAULT_METADATA_BYTES:
            self.steps.append("seek")
        if self.is_transactional:
            self.steps += ["rewind_in_transactions", "cut_replay_short"]

    # The cluster

    def _prepare_cluster(self):
        """Give it some policies, and retry and dead-letter topics that someone has created with unsuitable configs."""
        pick = self.random.choice
        state = self.state
        state.topic_configs[INPUT] = pick([{}, {}, {"retention.ms": "-1"}, {"cleanup.policy": "compact"}])
        # process() would refuse to start if the retry topic had such a retention of its own.
        for name, configs in (self.retry_topic(), {}), (self.dead_letter_topic(), {"retention.ms": "1000"}):
            if self.random.random() < 0.3:
                state.create_topic(name, state.place_replicas(1), pick([{}, {}, configs]))
        if self.random.random() < 0.3:
            state.default_configs = {**state.default_configs, "retention.ms": "1000"}
        self._has_topic_policy = self.random.random() < 0.3
        self._refuses_compression = self.random.random() < 0.15
        self.world.cluster.error_sources.append(self._apply_policies)

    def _apply_policies(self, call):
        if call.api == "create_topics" and self._has_topic_policy:
            if any(each.name == "retention.ms" for topic in call.body.topics for each in topic.configs):
                return InjectedError(codes.POLICY_VIOLATION)
        if call.api == "produce" and self._refuses_compression:
            sent = [each.records.tobytes() for topic in call.body.topic_data for each in topic.partition_data]
            if any(batch.codec for data in sent for batch in batch_format.parse(data)):
                return InjectedError(codes.UNSUPPORTED_COMPRESSION_TYPE)
        return None

    async def run(self):
        await super().run()
        name = self.retry_topic()
        if self.options.get("retry_later_ms") and name in self.state.topics:
            if 0 <= int(self.state.config(name, "retention.ms")) <= RETRY_DELAY_MS:
                self.history.violate("retries expire silently", name)

    # Records

    def _some_partition(self):
        return self.random.choice(self.partitions())

    def _write_with(self, behaviour, partition, key=None, size=0):
        (written,) = self.write(partition, [key or self.new_key()], size=size)
        self.behaviours[written] = behaviour
        return written

    def _write_dead_letter(self, partition, behaviour=None, size=0):
        (written,) = self.append(partition, [self.new_key()], size=size)
        self.behaviours[written] = behaviour or self.reject
        self.ledger.expect(f"dead letter {written}")
        return written

    async def _write_blocked(self, partition):
        blocked = self._write_with(self.block, partition)
        await self.until(lambda: blocked not in self.behaviours, f"a call with {blocked}")
        return blocked

    async def _until_in_retry_topic(self, *ids):
        def are_there():
            entries = self.world.cluster.read_topic(self.retry_topic())
            return {each.record_id for each in entries if each.state == COMMITTED}.issuperset(ids)

        await self.until(are_there, f"{ids} in the retry topic")

    async def _until_raised(self):
        count = len(self.errors)
        with overridden(self, "expects_errors", True):
            await self.until(lambda: len(self.errors) > count, "an error of process()")

    # Steps of the application

    @step("an application sought under process() before a restart")
    async def seek(self):
        await self.restart_alone()
        partition = self._some_partition()
        rewind = await self.prepare_replay(partition, self.new_key())
        # Like a full buffer, a pause keeps the rewound records from arriving.
        is_paused = self.random.random() < 0.6
        if is_paused:
            self.process.run(self.consumer.pause, INPUT)
        await rewind([])
        if self.random.random() < 0.3:
            async with self.interrupted():
                pass
        if is_paused or self.random.random() < 0.7:
            await self.hand_over()

    @step("an application rewound process() repeatedly while its transactions were open, stalled or aborted")
    async def rewind_in_transactions(self):
        """Each record before a rewind's target must have its output exactly once."""
        await self.restart_alone()
        self.may_split_batch = self.options["batch_size"] is not None
        targets = {partition: self._write_rewind_target(partition) for partition in self.partitions()}
        for _ in range(4):
            # The producer retries the first error, so that its commit stays in flight.
            error = self.random.choice(["COORDINATOR_LOAD_IN_PROGRESS", "TRANSACTION_ABORTABLE"])
            apis = ["txn_offset_commit"] if self.random.random() < 0.8 else []
            with self.failing(apis, error):
                await asyncio.sleep(self.random.choice([0.05, 0.3]))
                partition = self._some_partition()
                if (self.process.run(self.consumer.position, INPUT, partition) or 0) > targets[partition]:
                    self.history.log("operator", f"rewinds {INPUT}[{partition}] to {targets[partition]}")
                    self.process.run(self.consumer.seek, INPUT, partition, targets[partition])
                await asyncio.sleep(self.random.uniform(0, 0.8))
        if self.random.random() < 0.3:
            with self._aborting():
                async with self.interrupted():
                    pass

    @step("an application rewound process() into an open transaction, and sought back during the replay")
    async def cut_replay_short(self):
        """No finished record may lose its output."""
        await self.restart_alone()
        partition = self._some_partition()
        for _ in range(3):
            # Separate batches take several fetches to reread.
            ids = [self.write(partition, [self.new_key()])[0] for _ in range(12)]
            end = self.state.log(INPUT, partition).end
            count = self.random.randrange(1, len(ids))
            self.replayed.update(ids[-count:])
            await self.until(functools.partial(self._has_finished, partition, ids), "the records to finish")
            self.history.log("operator", f"rewinds {INPUT}[{partition}] to {end - count}, and returns to {end}")
            self.process.run(self.consumer.seek, INPUT, partition, end - count)
            while self.process.run(self.consumer.position, INPUT, partition) == end - count:
                await asyncio.sleep(0.001)
            self.process.run(self.consumer.seek, INPUT, partition, end)

    def _has_finished(self, partition, ids):
        return all(self.calls[each] for each in ids) and not self._statuses()[partition]["unfinished"]

    def _write_rewind_target(self, partition):
        """Write records with output, and then one that may be repeated. Return that one's offset."""

        async def allow(record):
            self.ledger.allow(record.value)

        async def fail_first_calls(record):
            # After an abort, the record may follow its key to the retry topic, and have its first attempt there.
            if len(self.calls[record.value]) <= self.options["max_attempts"]:
                raise ValueError("not yet")

        key = self.new_key()
        self.write(partition, [key])
        behaviours = [lambda _: asyncio.sleep(0), lambda _: asyncio.sleep(1)]
        if self.options.get("retry_later_ms"):
            behaviours.append(fail_first_calls)
        self._write_with(self.random.choice(behaviours), partition, key)
        self.write(partition, [key, self.new_key()])
        self.outputs[self._write_with(allow, partition)] = []
        return self.state.log(INPUT, partition).end - 1

    @step("process() held a partition during a deserializer outage")
    async def hold_partitions(self):
        first = len(self.history.records) + self.random.randrange(4)
        share = self.random.choice([1, 3])
        with overridden(self, "is_deserializer_down", lambda each: each >= first and each % share == 0):
            for _ in range(2):
                self.write_to_each_partition(4)
                self.undecodable.add(self._write_dead_letter(self._some_partition()))
                await asyncio.sleep(0.6)
            if self.random.random() < 0.3:
                await self.restart()

    @step("other keys overtook failing ones before a restart")
    async def overtake_keys(self):
        async def fail(record):
            raise DependencyDown("a shard is down")

        if self._metadata_bytes < DEFAULT_METADATA_BYTES and "scale_out" in self.steps:
            # The member notices the guest's departure at its next heartbeat, and that rebalance may redeliver too.
            await asyncio.sleep(self.world.settings.consumer["heartbeat_interval_ms"] / 1000 + 2)
        partition = self._some_partition()
        failing = [self.new_key() for _ in range(self.random.choice([1, 3, 12]))]
        keys = [self.random.choice([self.new_key(), self.random.choice(failing)]) for _ in range(50)]
        ids = self.write(partition, keys)
        self.behaviours.update({each: fail for each, key in zip(ids, keys) if key in failing})
        await asyncio.sleep(self.random.choice([0.5, 2.5]))
        async with self.stopped():
            if self._metadata_bytes < DEFAULT_METADATA_BYTES and not self.is_transactional:
                # Manual: "Records that finished beyond those are redelivered after a rebalance".
                for each in sorted(set(ids) - set(self.ledger.due)):
                    self.ledger.allow(each)
        await asyncio.sleep(self.random.choice([0, 1]))
        for each in ids:
            self.behaviours.pop(each, None)

    @step("a busy key had more records than the buffer holds")
    async def flood_key(self):
        partition = self._some_partition()
        busy = self.new_key()
        ids = self.write(partition, [busy] * BUSY_KEY_RECORDS, size=self.random.choice([0, 100]))
        self.write(partition, [self.new_key(), busy, self.new_key()])
        for each in ids[:2]:
            self.behaviours[each] = lambda _, seconds=self.random.choice([0.2, 3]): asyncio.sleep(seconds)

    @step("a handler kept running after its timeout")
    async def hang_handler(self):
        partition = self._some_partition()
        key = self.new_key()
        self._write_with(self.hang, partition, key)
        self.write(partition, [key, self.new_key()])

    @step("a member inherited a backoff")
    async def ask_for_backoff(self):
        async def ask(record):
            del self.behaviours[written]
            raise kiel.Retry(after_ms=4000)

        written = self._write_with(ask, self._some_partition())
        await self.until(lambda: self.calls[written], "the first attempt")
        await self.restart()
        await self.until_done(written)
        first, second = self.calls[written][:2]
        if second - first < 3.95 and self._metadata_bytes == DEFAULT_METADATA_BYTES:
            self.history.violate("backoff shortened", f"{written} was retried after {second - first:.3f} s")

    @step("process() was cancelled, misused and called again")
    async def cancel_processing(self):
        partition = self._some_partition()
        await self._write_blocked(partition)
        self.write_to_each_partition(3)
        consumer = self.consumer
        for call in consumer.consume_records, consumer.commit_offsets, lambda: consumer.process(print):
            await self.expect_error(kiel.UsageError, call)
        await self.expect_error(kiel.UsageError, kiel.current_attempt)
        await asyncio.sleep(self.random.choice([0, 0.3]))
        async with self.interrupted():
            for options in self.random.sample(WRONG_OPTIONS, 6) if not self.has_pattern else ():
                call = functools.partial(consumer.process, **{"handler": print, **options})
                await self.expect_error(kiel.ConfigurationError, call)

    @step("process() stopped while it waited for a broker to store its results")
    async def stop_in_writes(self):
        """Only transactions make a cancellation lossless and free of duplicates. A graceful close() always is."""
        pick = self.random.choice
        for _ in range(3 if self.is_transactional else 1):
            partition = self._some_partition()
            with self._aborting() if self.is_transactional and pick([False, True]) else contextlib.nullcontext():
                self.write(partition, [self.new_key()] * 4 + [self.new_key()])
                if not self.is_transactional or pick([False, True]):
                    self._write_dead_letter(partition)
                await self._delay_some(
                    pick(["produce", "txn_offset_commit", "end_txn"]) if self.is_transactional else "produce"
                )
                if self.is_transactional and pick([False, True, True]):
                    async with self.interrupted():
                        pass
                else:
                    await self.restart()
            await self.settle()

    def _aborting(self):
        """Return a context manager in which the group coordinator aborts most transactions."""
        error = InjectedError(codes.TRANSACTION_ABORTABLE)

        def inject(call):
            return error if call.api == "txn_offset_commit" and self.random.random() < 0.7 else None

        return registered(self.world.cluster.error_sources, inject)

    async def _delay_some(self, api):
        """Return while one of the next requests of this API is slow, but not slow enough to time out."""
        for _ in range(self.random.randint(1, 2) if self.is_transactional else 1):
            moment = await moments.aim(self.world, self.random, [api], phase=moments.UNANSWERED, seconds=1)
            if moment is not None:
                moment.connection.responses.held_until = self.world.now() + self.random.uniform(0, 0.3)

    @step("a handler closed its consumer")
    async def close_in_handler(self):
        consumer = self.consumer

        async def close(record):
            await consumer.close(timeout_ms=CLOSE_MS)

        self._write_with(close, self._some_partition())
        self.write_to_each_partition(2)

    @step("a transactional handler returned no output, and output that was too large")
    async def filter_output(self):
        partition = self._some_partition()
        for each in self.write(partition, [self.new_key(), self.new_key()]):
            self.outputs[each] = []
        await self.settle()
        oversized = self._write_dead_letter(partition, lambda _: asyncio.sleep(0))
        padding = self.random.getrandbits(8 * 3000).to_bytes(3000, "big")
        self.outputs[oversized] = [kiel.Message(OUTPUT, b"%d:%s" % (oversized, padding))]
        self.state.topic_configs[OUTPUT]["max.message.bytes"] = "2000"
        self.write_to_each_partition()

    @step("process() was cancelled while the outcome of a commit was unknown")
    async def interrupt_commit(self):
        async with self.unconfirmed_commit(), self.interrupted():
            pass
        self.write_to_each_partition()

    @step("a record waited in memory while its key recovered")
    async def recover_key(self):
        """The manual's example of key order, with another key's failure between the first two records."""
        partition = self._some_partition()
        key = self.new_key()
        first = self._write_with(self.fail_until_retry_topic, partition, key)
        await self._until_in_retry_topic(first)
        await asyncio.sleep(1)
        await self._until_in_retry_topic(self._write_with(self.fail_until_retry_topic, partition))
        self.write(partition, [key, key])
        await self.until_done(first)
        self.write(partition, [key, key])
        if self.random.random() < 0.3:
            await self.restart()

    @step("a handler failed in an unusual way")
    async def surprise_kiel(self):
        """Each error is an ordinary failure, and must neither stop process() nor pass for a success."""

        async def await_cancelled_future(record):
            future = asyncio.get_running_loop().create_future()
            future.cancel()
            await future

        async def fail_while_handling(record):
            try:
                await self.reject(record)
            finally:
                raise ValueError("the cleanup has failed")

        async def raise_own_cause(record):
            error = ValueError("a cycle")
            raise error from error

        for behaviour in await_cancelled_future, fail_while_handling, raise_own_cause:
            self._write_dead_letter(self._some_partition(), behaviour)
        self.write_to_each_partition(2)

    @step("a mistake in the handler or the schema ended process()")
    async def end_processing(self):
        """The record is valid, so it must be redelivered, and not dead-lettered."""
        (written,) = self.write(self._some_partition(), [self.new_key()])
        if self.random.random() < 0.5:
            self.unusable_schemas.add(written)
        else:
            self.outputs[written] = ["no Message"] if self.is_transactional else [kiel.Message(OUTPUT, b"")]
        await self._until_raised()
        self.outputs.pop(written, None)

    @step("output was refused when it was resent after an abort")
    async def refuse_resent_output(self):
        with self.aborted_commit() as rejected:
            self.write(self._some_partition(), [self.new_key()] * self.random.choice([1, 4]))
            await rejected.wait()
        if self.random.random() < 0.5:
            with self.failing(["produce"], "INVALID_RECORD", {OUTPUT}):
                await self._until_raised()

    @step("process() read committed and aborted input")
    async def write_transactions(self):
        for _ in range(4):
            self.write_transaction(self._some_partition(), self.random.random() < 0.5)
            await asyncio.sleep(self.random.choice([0, 0.2]))

    @step("a member started while its retry topic was unreadable")
    async def inherit_retries(self):
        """It must hold back a key's newer records until it knows that an older one waits."""
        partition = self._some_partition()
        key = self.new_key()
        await self._until_in_retry_topic(self._write_with(self.fail_until_retry_topic, partition, key))
        await self.until(self.is_source_committed, "the commit")
        api = self.random.choice(["fetch", "fetch", "offset"])
        with self.failing([api], UNAVAILABLE[api], {self.retry_topic()}):
            async with self.stopped():
                self.write(partition, [key, self.new_key(), key])
            await asyncio.sleep(self.random.uniform(0.3, 2))

    # Steps of the operator

    @step("one partition refused the requests of process() for a while")
    async def refuse_requests(self):
        """Nothing changes afterwards, so only a retry can finish the work."""
        apis = self.random.choice([["offset_commit", "txn_offset_commit"]] * 2 + [["produce"], ["fetch"]])
        partition = self._some_partition()
        topics = INPUT, OUTPUT, self.retry_topic(), self.dead_letter_topic()
        with self.failing(apis, UNAVAILABLE[apis[0]], {(each, partition) for each in topics}):
            self._write_dead_letter(partition)
            self.write_to_each_partition(3)
            await asyncio.sleep(self.random.uniform(0.5, 3))

    @step("process() lost the permission to read a retry topic")
    async def deny_retry_topic(self):
        with self.failing(["fetch"], "TOPIC_AUTHORIZATION_FAILED", {self.retry_topic()}):
            await self._until_raised()
        self._write_with(self.fail_until_retry_topic, self._some_partition())

    @step("dead letters were replayed")
    async def replay(self):
        partition = self._some_partition()
        ids = [self._write_dead_letter(partition) for _ in range(2)]
        await self.settle()
        target = self.retry_topic("0s")
        self.state.create_topic(target, self.state.place_replicas(len(self.partitions())), {"retention.ms": "-1"})
        for dead in self._read_dead_letters(ids):
            record, headers = for_replay(dead)
            del self.behaviours[record_id(dead.value)]
            self.ledger.expect(record_id(dead.value))
            builder = records.BatchBuilder()
            # A retry topic may have the records of another group.
            foreign = [(name, b"other" if value == GROUP.encode() else value) for name, value in headers]
            for each in foreign, headers:
                builder.append(self.state.timers.timestamp(), record.key, record.value, each)
            self.state.write(target, record.partition, builder.build())
        if self.random.random() < 0.5:
            await self.restart()

    def _read_dead_letters(self, ids):
        topic = self.dead_letter_topic()
        found = {}
        for partition in self.partitions(topic):
            for stored in self.state.log(topic, partition).batches:
                (batch,) = batch_format.parse(stored.data)
                for offset, timestamp, key, value, headers in () if batch.is_control else batch_format.rows(batch):
                    fields = dict(topic=topic, partition=partition, offset=offset, timestamp=timestamp)
                    fields.update(key=key, value=value, headers=headers)
                    found[record_id(value)] = kiel.Record(**{**dict.fromkeys(kiel.Record._fields), **fields})
        return [found[each] for each in ids]

    @step("process() started at the end after its offsets had expired")
    async def expire_offsets(self):
        """It must commit that position at once, because "latest" would later skip new records."""
        with overridden(self, "offset_reset", lambda: "latest"), self.failing(["fetch"], UNAVAILABLE["fetch"], {INPUT}):
            async with self.stopped():
                for partition in self.partitions():
                    self.state.group(GROUP).delete_offset((INPUT, partition))
            await self.until(self.is_source_committed, "the starting offsets")
        self.write_to_each_partition()

    @step("the input of process() was recreated")
    async def recreate_topic(self):
        self.ledger.allow(await self._write_blocked(self._some_partition()))
        await self.recreate_input()

    @step("the input of process() was truncated")
    async def truncate_log(self):
        partition = self._some_partition()
        if self.options["ordering"] != "partition" and self._metadata_bytes == DEFAULT_METADATA_BYTES:
            await self._write_blocked(partition)
        await self.until_done(*self.write(partition, [self.new_key(), self.new_key()]))
        await asyncio.sleep(1)
        self.history.log("operator", f"truncates {INPUT}[{partition}]")
        self.world.cluster.truncate(INPUT, partition, 1)
        self.world.cluster.set_leader(INPUT, partition, self.random.choice(self.state.brokers).node_id)
        self.write(partition, [self.new_key() for _ in range(self.random.choice([1, 5]))])

    @step("offsets were reset while records waited in a retry topic")
    async def reset_offsets(self):
        partition = self._some_partition()
        offset = self.state.log(INPUT, partition).end
        key = self.new_key()
        (first,) = self.write(partition, [key])
        await self.until_done(first)
        waiting = self._write_with(self.fail_until_retry_topic, partition, key)
        await self._until_in_retry_topic(waiting)
        followers = self.write(partition, [key, key])
        await asyncio.sleep(0.3)
        async with self.stopped():
            self.observe()
            self.state.group(GROUP).commit({(INPUT, partition): (offset, "set by an operator", -1)})
            del self.behaviours[waiting]
            for each in [first, waiting, *followers]:
                self.ledger.expect(each, self.stream(INPUT, partition, key))
        # A copy that kiel has not skipped is due by then.
        await asyncio.sleep(RETRY_DELAY_MS / 1000)

    @step("a retry topic lost the records that waited in it")
    async def lose_retries(self):
        partition = self._some_partition()
        key = self.new_key()
        lost = self._write_with(self.fail_until_retry_topic, partition, key)
        await self._until_in_retry_topic(lost)
        await self.until(self.is_source_committed, "the commit")
        self.ledger.allow(lost)
        name = self.retry_topic()
        way = self.random.choice(["expires", "is deleted", "is recreated"])
        self.history.log("operator", f"{name} {way}")
        if way == "expires":
            async with self.stopped():
                self.state.delete_records(name, partition, -1)
        else:
            configs = self.state.topic_configs[name]
            self.state.delete_topic(name)
            if way == "is recreated":
                self.state.create_topic(name, self.state.place_replicas(len(self.partitions())), configs)
            await self.until(lambda: name in self.state.topics, "the retry topic")
            # Key order needs the member to have found the new topic.
            await asyncio.sleep(3)
        self._write_with(self.fail_until_retry_topic, partition, key)
        self.write(partition, [key])

    @step("a record was too large for its retry topic")
    async def overflow_retry_topic(self):
        await self.until(lambda: self.retry_topic() in self.state.topics, "the retry topic")
        self.state.topic_configs[self.retry_topic()]["max.message.bytes"] = "2000"
        self._write_with(self.fail_until_retry_topic, self._some_partition(), size=3000)
        await self.settle()

    @step("the brokers refused a dead letter for its size, its contents or a missing permission")
    async def refuse_dead_letter(self):
        for name in "MESSAGE_TOO_LARGE", self.random.choice(["TOPIC_AUTHORIZATION_FAILED", "INVALID_RECORD"]):
            with self.failing(["produce"], name, {self.dead_letter_topic()}):
                self._write_dead_letter(self._some_partition())
                await asyncio.sleep(10)
            await self.settle()

    @step("the input of process() got another partition")
    async def add_partition(self):
        await self.until_started()
        partition = self.world.cluster.add_partition(INPUT)
        key = self.new_key()
        if self.options.get("retry_later_ms"):
            self._write_with(self.fail_until_retry_topic, partition, key)
        self.write(partition, [key, key])

    @step("the pattern of process() matched new topics")
    async def add_topics(self):
        """It must ignore the retry and dead-letter topics of other groups, and outlast a topic that it may not read."""
        await self.until_started()
        for name in f"dlq.other.{INPUT}", f"retry.other.{INPUT}.5s":
            self.state.ensure_topic(name, 1)
            self.append(0, [None], name)
        with self.failing(READ_APIS * self.random.randrange(2), "TOPIC_AUTHORIZATION_FAILED", {"input2"}):
            self.state.ensure_topic("input2", 1)
            self.write(0, [self.new_key()] * 2, "input2")
            await asyncio.sleep(5)
            await self.until_done(*self.write_to_each_partition())
