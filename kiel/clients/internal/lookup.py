"""Looking offsets up: what every client that asks brokers for offsets shares."""
import contextlib

from tornado import gen

from kiel import settings
from kiel.clients.client import Client
from kiel.cluster.deadline_errors import timed_out
from kiel.consuming.offsets import offsets, retriable_errors
from kiel.exc import BrokerConnectionError, ConfigurationError, KielError
from kiel.protocol import errors
from kiel.runtime import clock, futures
from kiel.runtime.times import milliseconds


class OffsetLookup(Client):
    """A Client that finds offsets by time (ListOffsets API); ``read_committed`` says what counts as the end."""

    read_committed = False
    _forces_read_committed = False  # see Fetcher.set_read_committed

    @property
    def _reads_committed(self):
        """Whether requests use the isolation level read_committed."""
        return self.read_committed or self._forces_read_committed

    @futures.public_coroutine
    def offsets_for_times(self, times):
        """Look up each partition's first offset at or after a timestamp (ListOffsets API, KIP-79).

        :param times: {topic: {partition: datetime or milliseconds since 1970}}
        :returns: {topic: {partition: OffsetAndTimestamp, or None if there is no such record}}
        """
        self.check_usable()
        _check_times(times)
        wanted = {
            (topic, partition): milliseconds(time)
            for topic, partitions in times.items()
            for partition, time in partitions.items()
        }
        with self._interrupted_by_close():
            for topic, _ in wanted:
                self.cluster.naming.note_lookup(topic)
            found = yield self._find_offsets(wanted, uncommitted=True)
        answer = {topic: {} for topic in times}
        for (topic, partition), result in found.items():
            answer[topic][partition] = result if result.offset >= 0 else None
        return answer

    @contextlib.contextmanager
    def _interrupted_by_close(self):
        """Raise ClosedError in place of the connection error or timeout that ``close()`` causes in a lookup."""
        try:
            yield
        except KielError:
            self.check_usable()
            raise

    @futures.public_coroutine
    def _find_offsets(self, wanted, in_part=False, uncommitted=False, caller=None):
        """{(topic, partition): OffsetAndTimestamp} for {(topic, partition): ms, or LATEST or EARLIEST}.

        Tried again until `api_timeout_ms`; DeadlineError then, with the last cause. With `in_part` it is
        enough to find some, if all the others have leaders that can't be reached. What no trying mends is raised.
        The retries also end once `caller`, the task that waits for the result, is done.
        """
        began = clock.now()
        deadline = began + self.api_timeout_ms / 1000.0
        yield self._learn_of({topic for topic, _ in wanted})
        for topic in {topic for topic, _ in wanted}:
            yield self.cluster.topic(topic, self.api_timeout_ms, is_named=False)
        found, attempt = {}, 0
        while True:
            missing = {tp: wanted[tp] for tp in wanted if tp not in found}
            results, _ = yield offsets.ask(self, missing, uncommitted)
            failed = [result for result in results.values() if isinstance(result, KielError)]
            for error in failed:
                if not (_is_unreachable(error) or retriable_errors.passes(error)):
                    raise error
            found.update({tp: result for tp, result in results.items() if not isinstance(result, KielError)})
            if not failed or (in_part and found and all(_is_unreachable(error) for error in failed)):
                return found
            for error in failed:
                if error.permanent:
                    raise error
            pause = self._tasks.backoff(attempt)
            attempt += 1
            if self.closing or clock.now() + pause > deadline:
                raise timed_out("offset lookup", began, failed[0])
            yield self._tasks.sleep_unless_closing(pause)
            if caller is not None and caller.done():
                raise failed[0]

    @gen.coroutine
    def _learn_of(self, topics):
        """Ask for the metadata of many topics at once: it would take a request for each."""
        unknown = topics.difference(self.cluster.topics)
        if len(unknown) > 1:
            for topic in unknown:
                self.cluster.track(topic, is_named=False)
            yield self.cluster.heal()

    def handle_offset_response(self, response):
        """Return {(topic, partition): OffsetAndTimestamp or BrokerError} for a ListOffsets response."""
        found = offsets.read_response(response)
        for result in found.values():
            if isinstance(result, KielError) and errors.lookup(result.code).reaction == errors.REFRESH_METADATA:
                self.heal_cluster = True
        return found


def _check_times(times):
    if not (hasattr(times, "items") and all(hasattr(each, "items") for each in times.values())):
        raise ConfigurationError("times must be {topic: {partition: time}}, not %s" % settings.describe(times))
    for topic, partitions in times.items():
        settings.check_topic(topic)
        for partition in partitions:
            settings.whole("a partition of %s" % topic, partition)


def _is_unreachable(error):
    """Whether a partition's leader doesn't answer, or there is none."""
    return isinstance(error, BrokerConnectionError) or getattr(error, "code", None) == offsets.LEADER_NOT_AVAILABLE
