"""Notes where a consumer without a valid offset may start, from the responses that it gets: docs/offsets.rst."""

import collections
import contextlib
import math

from kiel.coordination.skips.skip_channel import GROUP_SUFFIX
from kiel.protocol.list_offsets import EARLIEST, LATEST
from kiel.testing.state.errors import codes
from tests.simulation import consumer_events as events
from tests.simulation import situations
from tests.simulation.determinism import WALL_CLOCK_START
from tests.simulation.faults.scope import registered
from tests.simulation.history import DISCOVERED

# "nearest" is like "earliest" for an expired offset. One beyond the end is tracked separately.
_TIMESTAMPS = {"earliest": EARLIEST, "latest": LATEST, "nearest": EARLIEST, "none": None}
# A kind of Condition, whose subject is (process, tp): a fetch was out of range.
INVALID_POSITION = "invalid position"
# Its subject is (process, tp, offset): retention had deleted the offset of a fetch.
EXPIRED_POSITION = "expired position"

AT_THE_END = situations.declare("a consumer started at the end of a partition with records")
NEW_PARTITION = situations.declare('a consumer with "latest" found a new partition with records')
OUT_OF_RANGE = situations.declare("retention deleted the records at a consumer's position")
NEAREST_START = situations.declare('a consumer with "nearest" was before the start of the log')
NEAREST_END = situations.declare('a consumer with "nearest" was beyond the end of the log')


def resets_to_nearest(settings):
    return settings.consumer.get("out_of_range_reset") == "nearest"


class OffsetResets:
    """A lookup counts only if the broker has given its consumer a reason for it, and if it follows the settings."""

    def __init__(self, world):
        self._world = world
        auto_offset_reset = world.settings.consumer.get("auto_offset_reset", "earliest")
        self._policy = _TIMESTAMPS[auto_offset_reset]
        self._out_of_range_policy = _TIMESTAMPS[world.settings.consumer.get("out_of_range_reset", auto_offset_reset)]
        # {(process, tp): the timestamp at which it starts}
        self._starts = {}
        # {process: the tps at which it was out of range}
        self._out_of_range = collections.defaultdict(set)
        # {(process, tp): its last fetch offset that was beyond the end}, with "nearest"
        self._beyond_end = {}
        # {(process, topic, topic id, partition): the last requested offset}, which an incremental fetch omits
        self._fetch_offsets = {}
        # The tps whose offsets are in the application's own store, and the (process, tp) that have started since
        self._saved = set()
        self._loading = set()
        # {(process, tp): the offsets that its lookups have found}
        self._found = collections.defaultdict(set)
        # {(process, tp): the offsets that it has acknowledged}
        self._acknowledged = collections.defaultdict(set)

    def expect_start(self, process, tp, timestamp):
        self._starts[process, tp] = timestamp
        # A lookup of the beginning is then no replay of that position.
        self._beyond_end.pop((process, tp), None)

    def _observe_event(self, process, event):
        """A seek or a saved offset ends the reasons for a lookup."""
        if event.kind == events.SAVED:
            self._saved.add(event.tp)
        elif event.kind == events.STARTED and event.tp in self._saved:
            self._loading.add((process, event.tp))
            self._starts.pop((process, event.tp), None)
        elif event.kind == events.SOUGHT:
            self._starts.pop((process, event.tp), None)
            self._out_of_range[process].discard(event.tp)
            self._beyond_end.pop((process, event.tp), None)
            self._acknowledged[process, event.tp].add(event.offset)
        elif event.kind in (events.ACKNOWLEDGED, events.REPORTED):
            self._acknowledged[process, event.tp].add(event.offset + 1)

    @contextlib.contextmanager
    def observing(self):
        with registered(self._world.cluster.on_response, self.observe):
            with registered(self._world.on_consumer_event, self._observe_event):
                yield

    def observe(self, channel, call, response):
        """This belongs in ``Cluster.on_response``."""
        process = channel.connection.socket.process
        if call.api == "offset_fetch":
            if (call.body.groups or [call.body])[0].group_id.endswith(GROUP_SUFFIX):
                return
            self._read_committed_offsets(process, response.groups[0] if response.groups else response)
        elif call.api == "fetch":
            self._read_fetch(process, call.body, response)
        elif call.api == "offset":
            for topic, results in zip(call.body.topics, response.topics):
                for asked, found in zip(topic.partitions, results.partitions):
                    tp = topic.name, asked.partition_index
                    if not found.error_code and found.offset >= 0:
                        self._read_lookup(process, tp, asked.timestamp, found.offset)

    def _read_lookup(self, process, tp, timestamp, offset):
        beyond_end = self._beyond_end.get((process, tp))
        if beyond_end is not None and timestamp == LATEST:
            # The position stays if the log has grown past it.
            events.note(process, events.RESET, tp, min(offset, beyond_end))
        is_log_start = beyond_end is not None and timestamp == EARLIEST
        is_replay = is_log_start and offset < beyond_end
        # The log may have grown, and retention may have passed the position, since the fetch.
        has_expired = is_log_start and offset > beyond_end
        if has_expired or (self._applies(process, tp, timestamp) and not is_replay):
            events.note(process, events.RESET, tp, offset)
            self._found[process, tp].add(offset)

    def _read_committed_offsets(self, process, group):
        for topic in group.topics:
            for each in topic.partitions:
                tp = topic.name, each.partition_index
                if each.committed_offset >= 0 or (process, tp) in self._loading:
                    self._starts.pop((process, tp), None)
                    self._keep_reset(process, tp, each.committed_offset)
                elif not (each.error_code or group.error_code):
                    self.expect_start(process, tp, self._policy)
                    # A member that gets its own partition back keeps its start, or with "latest" its position.
                    positions = self._acknowledged[process, tp] if self._policy == LATEST else ()
                    for offset in sorted(self._found[process, tp].union(positions)):
                        events.note(process, events.RESET, tp, offset)

    def _keep_reset(self, process, tp, committed):
        """A member whose committed offset has expired resumes at its earlier reset."""
        for offset in sorted(self._found[process, tp]) if self._out_of_range_policy == LATEST else ():
            if 0 <= committed < min(offset, self._world.cluster.state.log(*tp).start):
                events.note(process, events.RESET, tp, offset)

    def _read_fetch(self, process, request, response):
        state = self._world.cluster.state
        for topic in request.topics:
            for each in topic.partitions:
                self._fetch_offsets[process, topic.topic, topic.topic_id, each.partition] = each.fetch_offset
        for topic in response.responses:
            for each in (each for each in topic.partitions if each.error_code == codes.OFFSET_OUT_OF_RANGE):
                tp = topic.topic or state.names_by_id()[topic.topic_id], each.partition_index
                self._world.history.mark(INVALID_POSITION, (process.name, tp))
                offset = self._fetch_offsets[process, topic.topic, topic.topic_id, each.partition_index]
                self._note_out_of_range(process, tp, offset)

    def _note_out_of_range(self, process, tp, offset):
        history = self._world.history
        log_start = self._world.cluster.state.log(*tp).start
        is_nearest = resets_to_nearest(self._world.settings)
        if offset < log_start:
            history.mark(EXPIRED_POSITION, (process.name, tp, offset))
            self._beyond_end.pop((process, tp), None)
        elif is_nearest:
            self._beyond_end[process, tp] = offset
            history.reach(NEAREST_END)
        if log_start:
            # Retention may also pass an offset that was beyond the end.
            self._out_of_range[process].add(tp)
            history.reach(OUT_OF_RANGE)
            if is_nearest and (process, tp) not in self._beyond_end:
                history.reach(NEAREST_START)

    def _applies(self, process, tp, timestamp):
        if tp in self._out_of_range[process] and timestamp == self._out_of_range_policy:
            return True
        start = self._starts.get((process, tp))
        if start == LATEST:
            return self._applies_to_latest(process, tp, timestamp)
        if start is not None and start >= 0 and timestamp != start:
            log = self._world.cluster.state.log(*tp)
            first = log.find_timestamp(start, log.end)
            if timestamp == EARLIEST and first == log.find_timestamp(0, log.end):
                # No retained record precedes the start time.
                return True
            return timestamp < 0 and log.find_timestamp(start, log.last_stable_offset)[1] < 0
        return timestamp == start

    def _applies_to_latest(self, process, tp, timestamp):
        """A partition may start at its first record since the group's start, but an added one never at its end.

        checks/start_positions.py judges the choice for the whole group.
        """
        history = self._world.history
        discoveries = (each for each in history.conditions if each.kind == DISCOVERED)
        known_at = next((each.start for each in discoveries if each.subject == (process.name, tp[0])), math.inf)
        is_new = self._world.cluster.created_at(*tp) > known_at
        if self._world.cluster.state.log(*tp).end:
            history.reach(NEW_PARTITION if is_new else AT_THE_END)
        if timestamp == LATEST:
            return not is_new
        is_in_group = self._world.settings.workload != "single"
        return (is_in_group and not is_new) or timestamp <= 1000 * (WALL_CLOCK_START + known_at)
