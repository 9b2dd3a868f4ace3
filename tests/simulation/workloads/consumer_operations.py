"""What operators and callbacks do to a consumer group that polls, with or without transactions."""

import asyncio
import contextlib
import re

import kiel
from kiel.protocol.coordinator import GROUP as GROUP_KEY
from tests.simulation.faults.scope import overridden
from tests.simulation.history import record_id
from tests.simulation.workloads.groups import GROUP, INPUT, OUTPUT, connect_consumer, consumer_settings
from tests.simulation.workloads.operation import CLOSE_MS, Operation, step

MAX_POLL_MS = 5000
# A cooperative rebalance takes a few heartbeats. Its rebalance_drain_ms is longer than this.
HANDOVER_SECONDS = 20
TRANSACTION_STEPS = ("fence_producer", "abandon_commit", "misuse_transaction", "read_ahead")


async def run(world):
    await ConsumerOperation(world).run()


class UnreliableAssignor(kiel.RoundRobinProtocol):
    """Every other result is invalid. kiel must refuse it, and try again."""

    def __init__(self, random):
        super().__init__()
        self._random = random
        self._is_due_to_fail = False

    def assign(self, members, partitions):
        assignment = super().assign(members, partitions)
        self._is_due_to_fail = not self._is_due_to_fail
        if self._is_due_to_fail and partitions.get(INPUT):
            everything = list(partitions[INPUT])
            shares = [{}, {INPUT: everything * 2}, {INPUT: [*everything, 99]}, {INPUT: ["0"]}, {0: everything}]
            return dict.fromkeys(members, self._random.choice(shares))
        return assignment


class ConsumerOperation(Operation):
    """A record takes effect when a call returns it, or with transactions when its output is committed."""

    STEP_COUNT = 5

    def __init__(self, world):
        super().__init__(world)
        pick = self.random.choice
        self._is_transactional = pick([False, True])
        self._has_pattern = pick([False, True])
        self._has_overrides = pick([False, False, True])
        self._rewinds_in_callback = pick([False, False, True])
        self._falls_back = world.settings.assignor == "KIP-848" and pick([False, True])
        self._max_records = pick([None, None, 2])
        self._polling = asyncio.Lock()
        self._producer = None
        self._before_commit = None
        excluded = [] if self._is_transactional else [*TRANSACTION_STEPS]
        self.choose_steps([*excluded, "scale_out_two_topics", "seek"] + ["delete_topic"] * (not self._has_pattern))
        if not self._falls_back:
            self.steps.append("scale_out_two_topics")
        self.steps.append("seek")
        world.settings.client.update(metadata_max_age_ms=3000, api_timeout_ms=3000)
        self._reads_ahead = False
        self._assignor = {}
        if self._falls_back:
            world.settings.assignor = "auto"
        elif "suspend_member" in self.steps and world.settings.assignor != "KIP-848":
            world.settings.assignor = "sticky"
        elif world.settings.assignor == "eager":
            self._assignor = dict(membership_protocol=UnreliableAssignor(self.random))

    async def run(self):
        self.state.ensure_topic(OUTPUT, 1)
        self.history.log("workload", f"transactional {self._is_transactional}, pattern {self._has_pattern}")
        with self.failing(["consumer_group_heartbeat"] * self._falls_back, "UNSUPPORTED_VERSION"):
            await super().run()

    def observe(self):
        for each in self.newly_committed(OUTPUT):
            self.ledger.done(each)

    # The member

    def _consumer_class(self):
        state = self.state

        class Subclass(kiel.ManagedConsumer):
            """Its coordinator lookup does not call the inherited method."""

            async def determine_coordinator(self):
                self.coordinator_id = state.coordinator_id(GROUP_KEY, GROUP)

            def handle_offset_commit_response(self, response):
                return super().handle_offset_commit_response(response)

        return Subclass if self._has_overrides else kiel.ManagedConsumer

    def _rewind_running_partitions(self, consumer, old, new):
        """A mistake: kiel must not apply these offsets."""
        return dict.fromkeys(sorted(set(new) - set(consumer.starting_partitions)), 0)

    async def serve(self, process):
        consumer = await connect_consumer(
            process,
            re.compile(f"{INPUT}.*") if self._has_pattern else [INPUT],
            self._consumer_class(),
            autocommit=not self._is_transactional,
            auto_commit_interval_ms=100,
            auto_offset_reset="earliest" if self._is_transactional else self.offset_reset(),
            max_poll_interval_ms=MAX_POLL_MS,
            max_wait_time=1000,
            **self._assignor,
            post_rebalance_callback=self._rewind_running_partitions if self._rewinds_in_callback else None,
        )
        self.consumers[process] = consumer
        producer = None
        while not process.stopping.done():
            try:
                if self._is_transactional and (producer is None or producer.closing):
                    producer = await self._connect_producer(process)
                async with self._polling:
                    pass
                batch = await consumer.consume_records(max_records=self._max_records)
                if batch and not consumer.closing:
                    await self._handle(consumer, producer, batch)
            except (kiel.FencedError, kiel.UncertainError) as error:
                process.log(f"replaces its producer after {error!r}")
                await self._close(producer)
            except kiel.KielError as error:
                if not (self._rewinds_in_callback and "would move running partitions" in str(error)):
                    process.log_or_raise(error)
                await asyncio.sleep(0.1)

    async def _connect_producer(self, process):
        name = process.name.partition(".")[0]
        producer = process.create(kiel.Producer, transactional_id=name, serializer=bytes)
        try:
            await producer.connect()
        except kiel.KielError:
            await self._close(producer)
            raise
        return producer

    async def _close(self, producer):
        with contextlib.suppress(kiel.KielError):
            await (producer.close(timeout_ms=100) if producer else asyncio.sleep(0))

    async def _handle(self, consumer, producer, batch):
        if not self._is_transactional:
            for record in batch:
                self.ledger.done(record_id(record.value))
            consumer.acknowledge(batch[0].topic)
            return
        self._producer = producer
        if self._reads_ahead:
            return await self._handle_and_read_ahead(consumer, producer, batch)
        async with producer.transaction(consumer) as transaction:
            sent = [transaction.produce(OUTPUT, record.value) for record in batch]
            await asyncio.gather(*sent, return_exceptions=True)
            action = self._before_commit
            self._before_commit = None
            if action is not None:
                await action(transaction)

    async def _handle_and_read_ahead(self, consumer, producer, batch):
        """Fetch the next batch during the commit. If that aborts, the next batch must not be committed either."""
        transaction = await producer.transaction(consumer).begin()
        for record in batch:
            transaction.produce(OUTPUT, record.value)
        committing = transaction.commit()
        try:
            following = await consumer.consume_records(max_records=2)
            if self.random.random() < 0.3:
                # This redelivers the batch.
                producer.transaction(consumer).begin().cancel()
                following = []
        finally:
            with contextlib.suppress(kiel.TransactionAbortedError):
                await committing
        if following:
            await self._handle(consumer, producer, following)

    async def _in_next_transaction(self, action):
        self._before_commit = action
        self.write_to_each_partition(3)
        await self.until(lambda: self._before_commit is None, "a transaction")

    # Steps

    @step("a polling application sought before an abort or a restart")
    async def seek(self):
        async def rewind_and_abort(transaction):
            await rewind(unfinished)
            await transaction.abort()

        await self.restart_alone()
        partition = self.random.choice(self.partitions())
        rewind = await self.prepare_replay(partition, None)
        if self._is_transactional:
            self._before_commit = rewind_and_abort
            unfinished = self.write(partition, [None, None])
        else:
            self.process.run(self.consumer.pause, INPUT)
            await rewind([])
            await self.hand_over()
        await self.settle()
        await self.skip_while_paused(partition)
        if self._is_transactional:
            await self.process.run(self.consumer.commit_offsets)
        await self.hand_over()

    @step("the input of a consumer group was recreated")
    async def recreate_topic(self):
        if self.world.settings.kafka == "4" and self.world.random("stale commit").random() < 0.7:
            await self._commit_to_recreated_topic()
        else:
            await self.recreate_input()

    async def _commit_to_recreated_topic(self):
        """The application commits the offset of its last record after that record's topic has been replaced."""
        await self.until_done(*self.write_to_each_partition(2))
        offsets = {INPUT: {0: self.state.log(INPUT, 0).end}}
        async with self._polling:
            # The pending call ends.
            await asyncio.sleep(1.5)
            await self.recreate_input()
            with contextlib.suppress(kiel.KielError):
                await self.process.run(self.consumer.commit_offsets, offsets)
            if self.state.group(GROUP).offsets.get((INPUT, 0), (0,))[0] == offsets[INPUT][0]:
                self.history.violate("offset of a deleted topic committed", repr(offsets))

    @step("a topic that a pattern had matched was deleted, and came back")
    async def delete_topic(self):
        for count in 4, self.random.choice([1, 6]):
            self.state.ensure_topic("input2", 1)
            await self.until_done(*self.write_to_each_partition(count, "input2"))
            await asyncio.sleep(0.5)
            self.state.delete_topic("input2")
            await asyncio.sleep(self.random.choice([0, 7]))

    @step("a paused topic got another partition")
    async def pause_topic(self):
        consumer = self.consumer
        self.process.run(consumer.pause, INPUT)
        self.world.cluster.add_partition(INPUT)
        await self.until(lambda: len(consumer.allocation.get(INPUT, ())) == len(self.partitions()), "the assignment")
        await asyncio.sleep(0.5)
        first, *others = self.random.sample(self.partitions(), len(self.partitions()))
        self.process.run(consumer.resume, INPUT, [first])
        self.process.run(consumer.pause, INPUT, [first])
        written = {partition: self.append(partition, [None, None]) for partition in [first, *others]}
        for partition, ids in written.items():
            await asyncio.sleep(0.3)
            for each in ids:
                self.ledger.expect(each, self.stream(INPUT, partition, None))
            self.process.run(consumer.resume, INPUT, [partition])
            await self.until_done(*ids)

    @step("an application stopped polling during a rebalance")
    async def stop_polling(self):
        async with self.guest() if self.random.random() < 0.5 else contextlib.AsyncExitStack(), self._polling:
            await asyncio.sleep(1.5)
            self.write_to_each_partition(2)
            await asyncio.sleep(self.random.choice([2, MAX_POLL_MS / 1000 + 1]))

    @step("a member that reads two busy topics in turn handed partitions over")
    async def scale_out_two_topics(self):
        """This uses a group of its own. The ledger checks that the handover skips and repeats nothing."""
        await self.process.run(asyncio.ensure_future, self._hand_over(self.process, ["left", "right"]))

    async def _hand_over(self, process, topics):
        def join():
            settings = consumer_settings(process, rebalance_drain_ms=30000, max_poll_interval_ms=300000)
            if "membership_protocol" in settings:
                # An eager member retains no partitions.
                settings["membership_protocol"] = kiel.CooperativeStickyProtocol
            return process.connect(kiel.ManagedConsumer, "two-topics", topics, **settings)

        async def read(consumer, topic, timeout_ms):
            values = await consumer.consume(topic, timeout_ms=timeout_ms)
            for value in values:
                self.ledger.done(record_id(value))
            return values

        async def read_in_turn(consumer):
            for topic in topics:
                self.write_to_each_partition(1, topic)
                await asyncio.sleep(0.3)
                await read(consumer, topic, 3000)

        for topic in topics:
            self.state.ensure_topic(topic, 2)
        first = await join()
        await first.wait_until_ready()
        await read_in_turn(first)
        second = await join()
        deadline = self.world.now() + HANDOVER_SECONDS
        while not any(second.allocation.values()):
            await read_in_turn(first)
        if self.world.now() > deadline:
            self.history.violate("revocation delayed", "the rebalance waited for batches of retained partitions")
        for consumer in first, second:
            await consumer.wait_until_ready()
            for topic in topics:
                while await read(consumer, topic, 1000):
                    pass
        await asyncio.gather(first.close(acknowledge=True), second.close(acknowledge=True))

    @step("a member came back with the assignment of an old generation")
    async def suspend_member(self):
        process = self.process
        group = self.state.group(GROUP)
        member_id = process.run(self.consumer.health)["member_id"]
        async with self.guest():
            await asyncio.sleep(3)
            self.history.log("operator", f"suspends {process.name}, and removes it from its group")
            with overridden(process, "is_frozen", True):
                if member_id in group.members:
                    group.remove(member_id)
                await asyncio.sleep(2)
            asyncio.get_running_loop().run_postponed(process)
            # It could deliver records until it has noticed.
            await asyncio.sleep(3)
            await self.until_done(*self.write_to_each_partition(2))

    @step("a consumer read ahead during a commit that aborted")
    async def read_ahead(self):
        with overridden(self, "_reads_ahead", True), overridden(self, "_max_records", 2), self.aborted_commit():
            # The pending call has the earlier limit.
            await asyncio.sleep(1.1)
            await self.until_done(*self.write_to_each_partition(7))

    @step("a consumer continued with a new producer after its old one was fenced")
    async def fence_producer(self):
        async def fence(transaction):
            await self._close(await self._connect_producer(self.process))

        await self._in_next_transaction(fence)

    @step("a consumer continued with a new producer after a commit with an unknown outcome")
    async def abandon_commit(self):
        async with self.unconfirmed_commit():
            with self.failing(["offset_fetch"] * self.random.randrange(2), "COORDINATOR_LOAD_IN_PROGRESS"):
                await self.process.run(asyncio.ensure_future, self._close(self._producer))
                await asyncio.sleep(0.1)

    @step("an application made mistakes inside a transaction")
    async def misuse_transaction(self):
        async def misuse(transaction):
            consumer = self.consumer
            other = await self.process.connect(kiel.Producer, transactional_id="other")
            await self.expect_error(kiel.UsageError, transaction.begin)
            await self.expect_error(kiel.UsageError, transaction.__aenter__)
            await self.expect_error(kiel.UsageError, lambda: other.transaction(consumer).begin())
            await self.expect_error(kiel.UsageError, lambda: other.transaction(consumer, topics=[OUTPUT]).begin())
            await self.expect_error(kiel.ConfigurationError, lambda: other.transaction(topics=[INPUT]).begin())
            await self.expect_error(kiel.ConfigurationError, lambda: other.transaction(consumer, topics=[]).begin())
            await self.expect_error(kiel.ConfigurationError, lambda: transaction.send_offsets(other))
            await self.expect_error(kiel.ConfigurationError, lambda: transaction.send_offsets(consumer, {INPUT: 1}))
            await other.close(timeout_ms=CLOSE_MS)

        await self._in_next_transaction(misuse)
