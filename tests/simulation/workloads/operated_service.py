"""A service that runs process() for an Operation. Each step says how its handler treats particular records."""

import asyncio
import collections
import contextlib
import re

from tornado.ioloop import IOLoop

import kiel
from kiel.metrics import loop_delay
from tests.simulation import traces
from tests.simulation.process import InjectedFailure
from tests.simulation.workloads.groups import GROUP, INPUT, OUTPUT, consumer_settings
from tests.simulation.workloads.operation import Operation
from tests.simulation.workloads.processing_handlers import DependencyDown

RETRY_DELAY_MS = 2000
TIMEOUT_MS = 4000
SMALL_BUFFER = dict(prefetch_bytes=2**12, max_bytes=2**11)


class OperatedService(Operation):
    """A record takes effect when its handler returns, or with transactions when its output is committed.

    ``behaviours`` is {record id: a function of the Record}, whose result the handler awaits first. ``outputs`` is
    {record id: what its handler returns instead of the usual Message}. ``calls`` is {record id: [start times]}.
    ``errors`` are those that process() has raised while ``expects_errors``.
    """

    # The steps that need retry topics, transactions or a pattern subscription
    RETRY_TOPIC_STEPS = ()
    TRANSACTION_STEPS = ()
    PATTERN_STEPS = ()

    def __init__(self, world):
        super().__init__(world)
        pick = self.random.choice
        self.choose_steps(excluded=["seek", "rewind_in_transactions", "cut_replay_short"])
        needs_retry_topic = self._has_any(self.RETRY_TOPIC_STEPS)
        self.is_transactional = pick([False, False, False, False, True]) or self._has_any(self.TRANSACTION_STEPS)
        self.is_traced = pick([False, False, False, True])
        self.has_pattern = pick([False, False, False, False, True]) or self._has_any(self.PATTERN_STEPS)
        self.options = dict(
            ordering=pick(["key"] * 4 + ["unordered"] + ["partition"] * 4 * (not needs_retry_topic)),
            concurrency=pick([3, 100, 100]),
            batch_size=pick([None, None, 4]),
            batch_wait_ms=pick([0, 20, 100]),
            max_attempts=pick([1, 2]),
            backoff_ms=pick([100, 400]),
            backoff_max_ms=1000,
            handler_timeout_ms=TIMEOUT_MS,
            outage_errors=DependencyDown,
            retry_topic=pick([None, None, "{topic}-retry-{delay}"]),
            dead_letter_topic=pick([None, None, "{topic}.DLT", "input-failures"]),
        )
        if self.options["ordering"] != "partition":
            self.options["retry_later_ms"] = (RETRY_DELAY_MS,) if pick([False, True]) or needs_retry_topic else ()
        self.settings = dict(pick([{}, SMALL_BUFFER]), auto_commit_interval_ms=pick([100, 100, 700]))
        if self.is_transactional:
            # process() must read only committed input anyway.
            self.settings["isolation_level"] = pick(["read_committed", "read_uncommitted"])
        self._event_seconds = pick([None, None, 0.02, 0.1])
        self.behaviours = {}
        self.outputs = {}
        self.replayed = set()  # ids of the records whose output a rewind may repeat
        self.calls = collections.defaultdict(list)
        self.errors = []
        self.expects_errors = False
        self.may_split_batch = False
        self._running = {}
        self._may_process = asyncio.Lock()
        self._handler_style = pick(["coroutine", "coroutine", "list"])
        self._hanging_since = {}

    def _has_any(self, steps):
        return not set(steps).isdisjoint(self.steps)

    # Topics

    def dead_letter_topic(self, topic=INPUT):
        return (self.options["dead_letter_topic"] or "dlq.{group}.{topic}").format(group=GROUP, topic=topic)

    def retry_topic(self, delay="2s"):
        template = self.options["retry_topic"] or "retry.{group}.{topic}.{delay}"
        return template.format(group=GROUP, topic=INPUT, delay=delay)

    def headers(self, record_id):
        return [traces.trace_header(record_id + 1)] if self.is_traced else None

    def stream(self, topic, partition, key):
        streams = dict(key=(topic, partition, key), partition=(topic, partition), unordered=None)
        return streams[self.options["ordering"]]

    def observe(self):
        for each in self.newly_committed(OUTPUT):
            if each in self.ledger.due or each not in self.replayed:
                self.ledger.done(each)
        for each in self.newly_committed(self.dead_letter_topic()):
            self.ledger.done(f"dead letter {each}")

    def is_source_committed(self):
        return super().is_committed()

    def is_committed(self):
        if not (self.consumers and self.is_source_committed()):
            return False
        # The metrics must agree.
        return not any(each["unfinished"] or each.get("committed_lag") for each in self._statuses().values())

    def _statuses(self):
        topics = self.process.run(self.consumer.metrics).get("processing", {}).get("partitions", {})
        return topics.get(INPUT, {})

    async def until_started(self):
        """With "latest", a group has no guarantee for a topic or partition that precedes its start."""

        def is_running():
            # A member that is closing would not notice a new topic.
            return self.consumers and not self.consumer.closing and self._statuses()

        await self.until(is_running, "the member to start")

    # The member

    async def run(self):
        self.state.ensure_topic(OUTPUT, 1)
        # metrics() would start this timer of the event loop, and it would pass for a leak of the member.
        loop_delay.of(IOLoop.current()).snapshot()
        self.history.log("workload", f"transactional {self.is_transactional}, {self.options}, {self.settings}")
        with traces.traced(self.history) if self.is_traced else contextlib.nullcontext():
            await super().run()

    async def serve(self, process):
        topics = re.compile(f".*{INPUT}.*") if self.has_pattern else [INPUT]
        settings = consumer_settings(process, deserializer=self.deserialize, max_wait_time=1000, **self.settings)
        settings["auto_offset_reset"] = self.offset_reset()
        settings["on_error"] = "dead-letter"
        consumer = process.create(kiel.ManagedConsumer, GROUP, topics, **settings)
        self.consumers[process] = consumer
        options = dict(self.options, on_event=self._event_seconds and self._on_event)
        if self.is_transactional:
            options.update(transactional_id=process.name.partition(".")[0], serializer=bytes, key_serializer=bytes)
        while not consumer.closing:
            running = consumer.process(self._handle, **options)
            self._running[process] = running
            await asyncio.wait([running])
            error = None if running.cancelled() else running.exception()
            if error is not None and not self._is_expected(error):
                if self.has_started:
                    self.history.violate("process() ended", f"{process.name}: {error!r}")
                raise error
            if error is not None:
                process.log(f"calls process() again after {error!r}")
                self.errors.append(error)
                await asyncio.sleep(0.2)
            async with self._may_process:
                pass

    def _is_expected(self, error):
        """Manual: "If an aborted batch includes a partition that you did not rewind, process() raises"."""
        return self.expects_errors or (self.may_split_batch and "some partitions of a batch" in str(error))

    @contextlib.asynccontextmanager
    async def interrupted(self):
        """Cancel process(), and call it again after the block."""
        async with self._may_process:
            running = self._running[self.process]
            self.process.cancel(running)
            await asyncio.wait([running])
            yield

    async def _on_event(self, event):
        await asyncio.sleep(self._event_seconds)
        if self.random.random() < 0.1:
            raise InjectedFailure("on_event fails")

    def _handle(self, argument):
        records = argument if self.options["batch_size"] else [argument]
        for record in records:
            self.calls[record.value].append(self.world.now())
            if kiel.current_attempt(record).number > len(self.calls[record.value]):
                self.history.violate("attempt used without a call", f"{record.value}")
        if self.is_traced and not self.options["batch_size"] and traces.current_trace_id() != argument.value + 1:
            self.history.violate("trace broken", f"{argument.value}")
        if any(self._is_busy(self.stream(each.topic, each.partition, each.key)) for each in records):
            self.history.violate("handlers of a key overlap", f"{[each.value for each in records]}")
        if self.behaviours.get(records[0].value) == self.hang:
            return self.behaviours.pop(records[0].value)(records[0])
        is_list = self._handler_style == "list" and not self.is_transactional
        return [self._work(records), asyncio.sleep(0)] if is_list else self._work(records)

    def _is_busy(self, stream):
        """Whether a hanging call holds the stream. It no longer does once a rebalance has stopped waiting for it.

        Manual: "After a rebalance or a cancelled process(), the record is redelivered while the call may still run".
        """
        if stream is None or stream not in self._hanging_since:
            return False
        since = self._hanging_since[stream]
        return not any(each.time >= since and "a rebalance waited" in each.text for each in self.history.events)

    async def _work(self, records):
        for record in records:
            if record.value in self.behaviours:
                await self.behaviours[record.value](record)
        messages = []
        for record in records:
            usual = [kiel.Message(OUTPUT, b"%d:" % record.value, record.key)] if self.is_transactional else []
            own = self.outputs.get(record.value, usual)
            messages += own
            if not own:
                self.ledger.done(record.value)
        return messages if self.is_transactional else next(iter(messages), None)

    # Behaviours

    async def reject(self, record):
        raise kiel.Reject("rejected")

    async def fail_until_retry_topic(self, record):
        if kiel.current_attempt(record).number <= self.options["max_attempts"]:
            raise ValueError("not yet")

    async def block(self, record):
        """Wait until kiel cancels the call. The record's next call succeeds."""
        del self.behaviours[record.value]
        await asyncio.Event().wait()

    def hang(self, record):
        """Return work that outlasts the timeout, and cannot be cancelled."""
        stream = self.stream(record.topic, record.partition, record.key)
        future = asyncio.get_running_loop().create_future()
        self._hanging_since[stream] = self.world.now()
        future.add_done_callback(lambda _: self._hanging_since.pop(stream, None))
        self.world.network.call_at(self.world.now() + TIMEOUT_MS / 1000 + 2.5, future.set_result, None)
        return future
