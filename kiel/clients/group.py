"""What consumers that share partitions with others have in common, however the sharing is done."""
import collections
import logging
import os
import platform

import six
from tornado import gen

from kiel import clock, futures, settings
from kiel.clients.committing import CommittingConsumer
from kiel.clients.consumer import BaseConsumer
from kiel.cluster import coordinator
from kiel.consuming.delivered_offsets import Uncommitted
from kiel.consuming.wait_policy import Awaited
from kiel.coordination.any_topic import AnyTopic
from kiel.coordination.group_context import GroupContext
from kiel.coordination.subscription import MISSING_SECONDS, Subscription
from kiel.exc import ConfigurationError, DeadlineError, NoOffsetsError, UsageError
from kiel.metrics.latency_histograms import COMMIT, HANDLER

log = logging.getLogger(__name__)

# Whoever waits for what is found out beside looks so often.
LOOK_AGAIN_SECONDS = 0.05

# So much of the time that close() has is left, where that is possible, for what comes after the last commit.
PARTING_SECONDS = 3.0


# Transactions of process() are open for so long at most: about half of what brokers allow by default.
MOST_COMMIT_INTERVAL_MS = 30000


class GroupConsumer(CommittingConsumer):
    """Consumes the partitions that are its share, and commits offsets for its group.

    :param group: the group's name
    :param topics: a list of topics, or a compiled regular expression that their names have to match from the
        first character on; new topics that it matches are found when metadata is refreshed
        (`metadata_max_age_ms`)
    :param autocommit: commit acknowledged offsets without being asked: the first at once, then at most every
        `auto_commit_interval_ms`, and always before partitions are given up and on close
    :param rebalance_drain_ms: when several topics are consumed at once, how long a rebalance waits until no batch
        is in the application's hands
    :param pre_rebalance_callback: function (consumer, revoked) that is called before partitions, a set of
        (topic, partition), are given up in order; what is acknowledged then is committed after it. It may be a
        coroutine.
    :param post_rebalance_callback: function (consumer, old, new) that is called with the partitions before and
        after a rebalance, before anything of the new ones is handed out, and when partitions were lost. It may be
        a coroutine, and may give {(topic, partition): offset} to start from.
    :param offset_refresh_ms: what the group has committed of this consumer's partitions is committed again before it
        is older than this, where Kafka would forget it after a time though somebody consumes them

    The other arguments are those of BaseConsumer. Each kind of group gives ``_group`` a member when it is connected.
    """

    def __init__(
        self,
        brokers,
        group,
        topics,
        autocommit,
        auto_commit_interval_ms,
        pre_rebalance_callback,
        post_rebalance_callback,
        rebalance_drain_ms,
        offset_refresh_ms=3600000,
        **options
    ):
        super(GroupConsumer, self).__init__(brokers, **options)
        self.group_name = check_name("group", group)
        self.autocommit = settings.flag("autocommit", autocommit)
        self.auto_commit_interval_ms = settings.number("auto_commit_interval_ms", auto_commit_interval_ms, 0)
        self.rebalance_drain_ms = settings.number("rebalance_drain_ms", rebalance_drain_ms, 0)
        self.offset_refresh_ms = settings.number("offset_refresh_ms", offset_refresh_ms, 1000)
        self.name = u"%s@%s:%d" % (self.client_id, platform.node(), os.getpid())
        self._subscription = Subscription(topics)
        self._events = collections.Counter()  # what has become of records in earlier calls of process()
        self._processing_failed = None  # the error that the last call ended with, and when
        self.post_rebalance_callback = settings.function("post_rebalance_callback", post_rebalance_callback)
        self.pre_rebalance_callback = settings.function("pre_rebalance_callback", pre_rebalance_callback)
        self._group = GroupContext(self, self._tasks, self._assignment, self._subscription)
        self._assignment.uncommitted = Uncommitted()
        self._any = AnyTopic(self._group, self._consume_one, Awaited(self._readers, self._has_share))
        self._assignment.on_start.append(self._started)
        self._assignment.on_topic_recreated.append(self._forget_offsets)

    @property
    def subscribed(self):
        """The subscribed topics, sorted. For a pattern subscription, the existing topics that match."""
        return self._subscription.topics

    @property
    def coordinator_id(self):
        """The broker id of the group coordinator, or None while it is unknown."""
        member = self._group.member
        return member.coordinator_id if member is not None else None

    @futures.public_coroutine
    def determine_coordinator(self):
        """Wait until the group coordinator is known and return its broker id. The lookup starts automatically.

        Raises DeadlineError after `api_timeout_ms`.
        """
        yield self._until(lambda: self.coordinator_id is not None, "the coordinator of group %s" % self.group_name)
        raise gen.Return(self.coordinator_id)

    @futures.public_coroutine
    def determine_offsets(self, topic, start=None):
        """Wait until partitions of the topic are assigned and their starting offsets are known.

        The consumer fetches committed offsets automatically; use this to ``seek`` before the first batch. Raises any
        pending group error, or DeadlineError after `api_timeout_ms`, for example if other members own every partition.
        """
        self._check_call(topic, start)
        yield self._until(lambda: self._knows_offsets(topic), "the starting offsets for topic %s" % topic)

    def _knows_offsets(self, topic):
        self._group.raise_told()
        held = self._fetcher.readers.get(topic, {}).values()
        for reader in held:
            if isinstance(reader.error, NoOffsetsError):
                raise reader.error
        return bool(held) and all(reader.position is not None for reader in held)

    @gen.coroutine
    def _until(self, is_known, what):
        self.check_usable()
        deadline = clock.now() + self.api_timeout_ms / 1000.0
        while not is_known():
            if clock.now() >= deadline:
                raise DeadlineError(
                    "could not determine %s within %d ms (api_timeout_ms)" % (what, self.api_timeout_ms)
                )
            yield self._tasks.sleep_unless_closed(LOOK_AGAIN_SECONDS)
            self.check_usable()

    # -- partitions that come and go

    def _started(self, tp, offset, timestamp):
        """Its reading has begun at an offset that was found by a timestamp."""
        in_hand = self._in_hand.get(tp[0], {})
        if tp[1] in in_hand:
            # Reading went on elsewhere, since its next offset isn't there: to commit that later would lead back to it.
            in_hand[tp[1]] = (offset, in_hand[tp[1]][1])
        self._group.ownership.started(tp, offset, timestamp)

    def _forget_offsets(self, topic):
        """The topic was deleted and made again."""
        self._group.ownership.begin_anew([(topic, partition) for partition in self._fetcher.readers[topic]])

    def seek(self, topic, partition, offset):
        """Set the partition's position and acknowledged offset to `offset`."""
        super(GroupConsumer, self).seek(topic, partition, offset)
        self._in_hand.get(topic, {}).pop(partition, None)
        self._assignment.uncommitted.mark_for_redelivery((topic, partition), offset)
        self.acknowledged.setdefault(topic, {})[partition] = offset
        if self._processing is None:
            # (Else that commits by itself.)
            self._group.offsets.commits.acknowledge((topic, partition), offset)
            self._group.offsets.wake()

    def check_usable(self):
        """As for any client; but pre_rebalance_callback may commit what close() is about to give up."""
        if self._group.ownership is not None and self._group.ownership.is_calling_back:
            self._check_connected()
        else:
            super(GroupConsumer, self).check_usable()

    @gen.coroutine
    def _close(self, timeout_ms, acknowledge=False):
        if self._group.ownership is not None and self._group.ownership.is_in_callback:
            raise UsageError("cannot call close() from a rebalance callback; schedule it with IOLoop.add_callback")
        settings.number("timeout_ms", timeout_ms)
        if self._group.ownership is not None and not self.closing:
            seconds = timeout_ms / 1000.0
            self._group.ownership.commits_end = clock.now() + max(seconds / 2, seconds - PARTING_SECONDS)
        yield super(GroupConsumer, self)._close(timeout_ms, acknowledge)

    # -- handing out

    def check_topic(self, topic):
        """Raise UsageError unless this consumer is subscribed to the topic."""
        self._subscription.check(topic)

    def consume(self, topic, start=None, max_records=None):
        self._check_call(topic, start)
        return super(GroupConsumer, self).consume(topic, None, max_records)

    consume.__doc__ = BaseConsumer.consume.__doc__

    def consume_records(self, topic=None, start=None, max_records=None):
        """Like ``consume``, but return a list of :class:`~kiel.Record`.

        Without a topic, it returns the next batch from any one subscribed topic, and acknowledges the batch of the
        previous such call. It skips topics with an unacknowledged batch from a call that named the topic.
        """
        self._check_call(topic, start)
        return self._any.ask(max_records) if topic is None else self._consume_one(topic, max_records)

    def _consume_one(self, topic, max_records):
        return super(GroupConsumer, self).consume_records(topic, None, max_records)

    def process(
        self,
        handler,
        concurrency=100,
        ordering="key",
        timeout_ms=300000,
        max_attempts=5,
        backoff_ms=1000,
        backoff_max_ms=30000,
        dont_retry=(),
        on_failure="dead-letter",
        retry_later_ms=(),
        batch_size=None,
        batch_wait_ms=100,
        on_event=None,
        transactional_id=None,
        serializer=None,
        executor=None,
        max_records_per_second=None,
        retry_topic=None,
        dead_letter_topic=None,
        circuit_breaker_threshold=20,
        circuit_breaker_max_open_ms=None,
        key_serializer=None,
    ):
        """Call `handler` for each Record, concurrently, and commit only finished records (Python 3.8 and later).

        Connects the consumer if necessary. The Future completes when the consumer is closed, or raises the error that
        stopped processing. ``close()`` waits for running handlers; cancelling the Future cancels them immediately.

        :param handler: callback (record). An awaitable result, including an executor's Future, is awaited; a generator
            raises ConfigurationError. If the handler raises, the record is retried: ``kiel.Retry(after_ms=...)`` sets
            the minimum delay, and ``kiel.Reject(why)`` fails the record permanently
        :param concurrency: maximum number of running handlers
        :param ordering: "key" handles records with the same key and partition in order, and records without a key
            concurrently. "partition" handles each partition in order. "unordered" guarantees no order
        :param timeout_ms: a handler that runs longer is cancelled, and the attempt fails
        :param max_attempts: number of attempts before a record's retries are exhausted
        :param backoff_ms: backoff after the first failure; doubles up to `backoff_max_ms`. Only records that are
            ordered after the failed one wait
        :param dont_retry: non-retriable exception classes
        :param on_failure: what to do with a permanently failed record: "dead-letter" sends it to the dead-letter topic
            ``dlq.GROUP.TOPIC``; "skip" skips it; "raise" stops process() with the error, and the record is redelivered.
            Or a callback (record, error), which may be a coroutine
        :param retry_later_ms: ascending delays of retry topics, such as ``retry.GROUP.TOPIC.60s``, that a record passes
            through before `on_failure` applies. It gets `max_attempts` again after each delay. Raises
            ConfigurationError with ``ordering="partition"``, because retry topics would break that order
        :param batch_size: pass the handler lists of up to this many Records: with distinct keys if `ordering` is "key",
            or from one partition if it is "partition". The records of a failed batch are retried individually
        :param batch_wait_ms: how long to wait for a batch to fill
        :param on_event: callback that receives a :class:`~kiel.ProcessingEvent` for each finished record and each
            failed attempt. It may be a coroutine
        :param transactional_id: enables exactly-once processing (ManagedConsumer, Kafka 2.5 and later). The
            :class:`~kiel.Message` or list of them that a handler returns is committed in one transaction with the
            record's offset, as are retry and dead-letter records. Input is read with ``read_committed``. Each member
            needs a unique id that is stable across restarts
        :param serializer: synchronous serializer for those messages, as for a Producer
        :param executor: a ThreadPoolExecutor that runs `handler`, which must be a plain function. A key waits for its
            thread even after a timeout
        :param max_records_per_second: rate limit for this member's handlers, including retries
        :param retry_topic: name template for retry topics, with ``{delay}`` and optionally ``{group}`` and ``{topic}``
        :param dead_letter_topic: name template for the dead-letter topic, optionally with ``{group}`` and ``{topic}``
        :param circuit_breaker_threshold: after this many distinct records fail in a row, failures use no attempts until
            a record succeeds. None disables the circuit breaker
        :param circuit_breaker_max_open_ms: how long that may last; unlimited by default
        :param key_serializer: like `serializer`, for the keys of returned messages
        """
        if six.PY2:
            raise UsageError("process() requires Python 3.8 or later")
        from kiel.clients import processing
        from kiel.processing import options

        if self._processing is not None:
            raise UsageError("process() is already running on this consumer")
        if self._assignment.has_calls():
            raise UsageError("cannot start process() while a consume() is in progress; await or cancel it first")
        chosen = options.validate(
            self, concurrency, ordering, timeout_ms, max_attempts, backoff_ms, backoff_max_ms, dont_retry, on_failure,
            retry_later_ms, batch_size, batch_wait_ms, on_event, executor, max_records_per_second, retry_topic,
            dead_letter_topic, circuit_breaker_threshold, circuit_breaker_max_open_ms,
        )  # fmt: skip
        if transactional_id is not None and not self._has_generations:
            raise UsageError(
                "process() with a transactional_id requires a ManagedConsumer; Kafka cannot "
                "fence members of a ZooKeeper group"
            )
        if transactional_id is not None and self.auto_commit_interval_ms > MOST_COMMIT_INTERVAL_MS:
            text = (
                "auto_commit_interval_ms must be at most %d with a transactional_id; the "
                "broker aborts longer transactions"
            )
            raise ConfigurationError(text % MOST_COMMIT_INTERVAL_MS)
        self._processing = processing.Processing(
            self, self._group, self._any.ask, options.check_handler(handler, executor), chosen, transactional_id,
            settings.function("serializer", serializer), settings.function("key_serializer", key_serializer),
        )  # fmt: skip
        self._processing_failed = None
        running = gen.convert_yielded(self._processing.run(self._client_settings()))
        running.add_done_callback(self._processed)
        return running

    def _processed(self, ended):
        self._events.update(self._processing.health()["events"])
        self._processing = None
        # (What it hadn't done comes again.)
        self._assignment.uncommitted.forget()
        if not ended.cancelled() and ended.exception() is not None:
            self._processing_failed = ended.exception(), clock.now()
            # (Who has started it beside something else may look at it late.)
            log.error("group %s: process() stopped with an error: %r", self.group_name, ended.exception())

    def metrics(self):
        """Return the consumer's metrics, including those of its group and of ``process()``."""
        found, group = super(GroupConsumer, self).metrics(), self._group
        found["group"] = {
            "name": self.group_name,
            "is_member": group.member is not None and bool(group.member.is_assigned),
            "rebalances": group.ownership.rebalances if group.ownership is not None else 0,
            "commits": self._durations.snapshot(COMMIT).get(self.group_name, {}),
        }
        health = {"running": 0, "events": {}} if self._processing is None else self._processing.health()
        events = collections.Counter(self._events)
        events.update(health["events"])
        if events:
            found["processing"] = {
                "running": health["running"], "events": dict(events), "handlers": self._durations.snapshot(HANDLER),
            }  # fmt: skip
        return found

    def health(self):
        """Return this member's status as a dict, for health checks and logs.

        - ``state``, ``member_id``, ``coordinator_id``: its group membership
        - ``is_member``: whether it has received its assignment
        - ``assigned``: {topic: [partitions]}
        - ``held``: the partitions that wait for the deserializer; see ``BaseConsumer.health``
        - ``partitions``: {topic: {partition: {"position", "lag", "moved_ms"}}}. ``moved_ms`` is the time since the
          position last changed, or None if it has not changed since the partition was assigned
        - ``group_protocol`` (ManagedConsumer): the protocol in use, "classic" or "consumer"
        - ``generation`` (ManagedConsumer): the generation or member epoch; -1 while it is not a member
        - ``heartbeat_age_ms`` (ManagedConsumer): the time since the coordinator's last response; None before the first
        - ``processing``: present while ``process()`` is running
        """
        found, member = super(GroupConsumer, self).health(), self._group.member
        if self._processing is not None:
            found["processing"] = self._processing.health()
            found["held"] = found["processing"].get("held", {})
        elif member is None:
            self.check_usable()
        now = clock.now()
        found.update({"state": "connecting"} if member is None else member.health())
        found["is_member"] = member is not None and member.is_assigned
        found["partitions"] = {
            topic: {
                partition: {
                    "position": reader.position,
                    "lag": self._fetcher.lag(reader),
                    "moved_ms": None if reader.moved_at is None else (now - reader.moved_at) * 1000,
                }
                for partition, reader in held.items()
            }
            for topic, held in self._fetcher.readers.items()
        }
        return found

    def _check_call(self, topic, start):
        self.check_usable()
        self._check_not_processing()
        if start is not None:
            raise ConfigurationError(
                "a consumer group resumes at its committed offsets; use `auto_offset_reset` or seek(), not `start`"
            )
        if topic is not None:
            self.check_topic(topic)
        if not self.autocommit:
            self._assignment.uncommitted.owners.note(topic)

    def _is_prepared(self, topic, start):
        return self._group.refusal(topic) is None and super(GroupConsumer, self)._is_prepared(topic, start)

    @gen.coroutine
    def _prepare(self, topic, start, deadline):
        """Partitions come with the group's rebalances."""
        error = self._group.refusal(topic)
        if error is not None:
            yield self._tasks.sleep_unless_closing(min(MISSING_SECONDS, max(0, deadline - clock.now())))
            raise error

    def _awaited(self, topic):
        return Awaited(lambda: self._readers([topic]), self._has_share)

    def _readers(self, topics=None):
        """Those of some topics, or of all."""
        held = self._fetcher.readers
        return [reader for topic in (held if topics is None else topics) for reader in held.get(topic, {}).values()]

    def _has_share(self):
        """Whether it is known which partitions this consumer has."""
        return self._group.member.is_assigned

    def _tell_errors(self, topic):
        """Whenever a call looks for records: raise what is to be told, else say that the application is here."""
        super(GroupConsumer, self)._tell_errors(topic)
        self._group.raise_told()
        self._group.polling.looks(topic, self._fetcher.has_buffered(topic))
        # What that has brought about may concern this very call.
        self._group.raise_told()

    def _handed_out(self, topic, call, error):
        super(GroupConsumer, self)._handed_out(topic, call, error)
        self._note_moves(topic)
        self._group.polling.ended(topic)

    def _news_to_come(self):
        return self._group.member.news_to_come()

    def _ready_record(self, topic):
        if self._group.has_pending_error() or self._processing is not None:
            return None
        ready = super(GroupConsumer, self)._ready_record(topic)
        if ready is not None:
            self._note_moves(topic)
            self._group.polling.looks(topic, True)
            self._group.polling.ended(topic)
        return ready

    def _note_moves(self, topic):
        for partition in self._in_hand.get(topic, ()):
            self._fetcher.readers[topic][partition].moved_at = clock.now()

    def _count_as_handled(self, topic, offsets):
        super(GroupConsumer, self)._count_as_handled(topic, offsets)
        if self._group.member is None:
            return
        if self._processing is None:
            # (What process() has taken isn't done yet.)
            for partition, offset in offsets.items():
                self._group.offsets.commits.acknowledge((topic, partition), offset)
            self._group.offsets.wake()
        self._group.member.acknowledged()

    def handle_group_coordinator_response(self, response):
        """Return the Coordinator, or the BrokerError."""
        return coordinator.read(response)


def check_name(setting, name):
    """`name` if it is a text that isn't empty, and that a request can carry."""
    if not settings.text(setting, name):
        raise ConfigurationError("%s must not be empty" % setting)
    return name
