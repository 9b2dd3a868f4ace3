"""StreamBuffer: whatever comes and goes, a browser takes each record that is kept once, in order."""
import asyncio
import collections
import types

from hypothesis import given
from hypothesis import strategies as st

from kiel import clock, futures
from kiel.web.stream.buffer import StreamBuffer, event_of, merged, read_mark
from kiel.web.stream.subscriber import Subscriber

Record = collections.namedtuple("Record", "partition offset")


@given(
    st.lists(st.tuples(st.integers(0, 2), st.integers(0, 9)), max_size=60), st.integers(1, 8), st.integers(1, 150),
    st.integers(1, 100), st.data(),
)  # fmt: skip
def test_a_browser_takes_what_is_kept_in_order(records, most, most_bytes, at_a_time, data):
    window, offsets, all_of_them, at, seen = StreamBuffer(most, most_bytes), collections.Counter(), [], 0, []
    for partition, size in records:
        window.add(Record(partition, offsets[partition]), "x" * size)
        (newest,), _ = window.take(window.end - 1, 1)
        all_of_them.append((partition, offsets[partition], len(newest.event)))
        offsets[partition] += 1
        assert 1 <= len(window) <= most and (window.size <= most_bytes or len(window) == 1)
        assert window.size == sum(size for _, _, size in all_of_them[window.first :])
        if data.draw(st.booleans()):
            first = max(at, window.first)
            taken, at = window.take(at, at_a_time)
            assert taken and [(each.partition, each.offset, len(each.event)) for each in taken] == all_of_them[first:at]
            # It stops at the first that reaches the limit.
            assert sum(len(each.event) for each in taken[:-1]) < at_a_time
            seen += taken
    while at < window.end:
        taken, at = window.take(at, at_a_time)
        seen += taken
    assert window.take(at, at_a_time) == ([], window.end)
    assert not records or (seen[-1].partition, seen[-1].offset) == all_of_them[-1][:2]


def test_what_a_record_takes_counts_though_its_text_is_short():
    window = StreamBuffer(100, 1000)
    for offset in range(30):
        window.add(Record(0, offset), "x", 100)
    assert len(window) == 10 and window.size == 1000
    # (A mark of many partitions is longer than the text.)
    window.begin({partition: 0 for partition in range(300)})
    window.add(Record(0, 30), "x")
    assert len(window) == 4 and window.size == 300 + len(window.take(window.end - 1, 1)[0][0].event)


def test_an_event_is_one_whatever_its_text_has():
    assert event_of("1.2", "a\r\nb\rid: 7\n") == b"id: 1.2\ndata: a\ndata: b\ndata: id: 7\ndata: \n\n"
    assert event_of("1", "half a pair: \ud83d") == b"id: 1\ndata: half a pair: ?\n\n"


def test_of_a_partition_that_is_new_since_all_that_has_gone_was_missed():
    window = StreamBuffer(10, 1000)
    window.begin({0: 3})
    mark = window.mark_at(0)
    for offset in range(30):
        window.add(Record(1, offset), "x")
    assert window.missed(read_mark(mark)) == 20


def test_nothing_is_kept_of_a_topic_that_was_deleted_and_made_anew():
    window = StreamBuffer(10, 1000)
    for text, count in ("old", 5), ("new", 2):
        for offset in range(count):
            window.add(Record(0, offset), text)
    assert [entry.text for entry in window.take(0, 1000)[0]] == ["new", "new"]
    assert window.missed({0: 1}) == 0 and window.mark_at(window.end) == "2"


def test_what_a_mark_says_of_idle_and_unknown_partitions_takes_no_work():
    window = StreamBuffer(5, 1000)
    window.begin({0: 0, 1: 7, 2: 3})
    for offset in range(10):
        window.add(Record(0, offset), "x")
    window.add(Record(2, 3), "x")
    # Of partition 1 nothing came, and of 0 the first 6 have gone; the topic has no partition 3 or later.
    assert window.seen_here(read_mark("6.7.4" + ".1" * 1000)) == {2: 4}
    assert window.seen_here(read_mark("8.7.3")) == {0: 8}


def test_a_mark_of_both():
    assert merged("5..7", {}) == "5..7"
    assert merged("5..7", {0: 4, 1: 0, 2: 9, 4: 1}) == "5.0.9..1"


class Browser:
    """A handler that takes 1 ms to look at a record, by a clock of its own."""

    def __init__(self, monkeypatch):
        self.seconds, self.looked_at, self.sent = 0.0, 0, []
        monkeypatch.setattr(clock, "now", lambda: self.seconds)

    def _has_record_filter(self):
        return True

    def _passes_record_filter(self, record):
        self.looked_at += 1
        self.seconds += 0.001
        return record.offset % 2

    def send(self, entries, missed, mark):
        self.sent += [entry.offset for entry in entries]
        return futures.resolved(None)


def test_a_write_to_one_browser_holds_up_others_for_a_slice(monkeypatch):
    window, browser = StreamBuffer(1000, 10000), Browser(monkeypatch)
    for offset in range(100):
        window.add(Record(0, offset), "x")
    stream = types.SimpleNamespace(window=window, slow="skip", wake=lambda: None)

    async def scene():
        subscriber = Subscriber(stream, browser)
        subscriber.resume(window, {0: 10})
        for _ in range(200):
            before = browser.looked_at
            subscriber.write(window, clock.now())
            assert browser.looked_at - before <= 3
            await asyncio.sleep(0)

    asyncio.run(scene())
    assert browser.sent == list(range(11, 100, 2))
