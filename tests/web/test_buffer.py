"""StreamBuffer keeps the newest records within its limits, and event ids encode any position."""

import collections
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kiel.web.stream import messages
from kiel.web.stream.buffer import StreamBuffer
from kiel.web.stream.event_ids import MAX_LENGTH, advance, encode, format_event_id, parse_event_id

Record = collections.namedtuple("Record", "partition offset")


@given(
    st.lists(st.tuples(st.sampled_from([0, 1, 47, 48, 200]), st.integers(0, 9), st.sets(st.sampled_from("abc")))),
    st.integers(1, 8),
    st.integers(1, 150),
)
def test_buffer_and_key_index_hold_newest_entries(records, max_records, max_bytes):
    buffer = StreamBuffer(max_records, max_bytes)
    offsets = collections.Counter()
    added = []
    for partition, size, keys in records:
        added.append(buffer.add(Record(partition, offsets[partition]), "x" * size, 0, keys))
        offsets[partition] += 1
        kept = added[buffer.first :]
        assert 1 <= len(buffer) <= max_records and (buffer.size <= max_bytes or len(buffer) == 1)
        assert list(buffer.snapshot(None)) == kept and buffer.size == sum(each.size for each in kept)
        assert list(buffer.snapshot("ab")) == [each for each in kept if each.routing_keys & {"a", "b"}]
        assert set(buffer._by_key) == {key for each in kept for key in each.routing_keys}
        assert parse_event_id(added[-1].event_id) == offsets


def test_record_size_counts_toward_byte_limit_but_event_id_does_not():
    buffer = StreamBuffer(100, 1000)
    buffer.begin(dict.fromkeys(range(300), 0))
    for offset in range(30):
        buffer.add(Record(0, offset), "x", 100)
    assert len(buffer) == 10 and buffer.size == 1000


def test_text_with_newlines_or_lone_surrogate_is_one_event():
    buffer = StreamBuffer(1, 1)
    assert buffer.add(Record(0, 0), "a\r\nb\rid: 7\n").event == b"id: 1\ndata: a\ndata: b\ndata: id: 7\ndata: \n\n"
    assert buffer.add(Record(1, 1), "half a pair: \ud83d").event == b"id: 1.2\ndata: half a pair: ?\n\n"


def test_evicted_records_of_new_partition_count_as_missed():
    buffer = StreamBuffer(10, 1000)
    buffer.begin({0: 3})
    for offset in range(30):
        buffer.add(Record(1, offset), "x")
    assert buffer.missed({0: 3}) == 20 and encode(buffer.after_missed({0: 3})) == "3.20"


def test_recreated_topic_clears_buffer():
    buffer = StreamBuffer(10, 1000)
    for text, count in ("old", 5), ("new", 2):
        for offset in range(count):
            buffer.add(Record(0, offset), text, 0, ["key"])
    assert [json.loads(entry.quoted) for entry in [*buffer.snapshot(None), *buffer.snapshot(["key"])]] == ["new"] * 4
    assert buffer.missed({0: 1}) == 0 and encode(buffer.position) == "2"


def test_idle_and_unknown_partitions_need_no_duplicate_check():
    buffer = StreamBuffer(5, 1000)
    buffer.begin({0: 0, 1: 7, 2: 3})
    for offset in range(10):
        buffer.add(Record(0, offset), "x")
    buffer.add(Record(2, 3), "x")
    assert buffer.seen_here(parse_event_id("6.7.4" + ".1" * 1000)) == {2: 4}
    assert buffer.seen_here(parse_event_id("8.7.3")) == {0: 8}


def test_event_id_offsets_only_move_forward():
    assert encode(advance(("5..7",), {0: 4, 1: 0, 2: 9, 4: 1})) == "5.0.9..1"


def test_event_id_is_not_compacted_within_length_limit():
    assert format_event_id(dict.fromkeys(range(1000), 1234567)) == ".".join(["1234567"] * 1000)


def test_compact_id_fits_1000_partitions_with_12_digits():
    offsets = {partition: partition**7 % 10**12 for partition in range(1000)}
    event_id = format_event_id(offsets)
    assert event_id.startswith("~") and len(event_id) <= MAX_LENGTH and parse_event_id(event_id) == offsets


@given(st.dictionaries(st.integers(0, 800), st.integers(0, 2**63 - 1)))
def test_compact_event_id_round_trips(changes):
    offsets = {**dict.fromkeys(range(100, 600), 10**18), **changes}
    assert parse_event_id(format_event_id(offsets)) == offsets


@pytest.mark.parametrize("event_id", ["", "x", "1\n", "-1", "~", "~1.AAA", "~.AAAAAAAA", "~1." + "_" * 520, "1" * 20])
def test_invalid_event_id_is_ignored(event_id):
    assert parse_event_id(event_id) is None


def test_encoded_events_are_shared_only_for_the_same_entries():
    buffer = StreamBuffer(10, 1000)
    first = buffer.add(Record(0, 0), "a")
    second = buffer.add(Record(0, 1), "b")
    encoder = messages.SharedEncoder(messages.server_sent_events)
    assert encoder.encode([first, second], 0, "") is encoder.encode([first, second], 0, "")
    for entries in [first], [second], [second.advanced({1: 7})]:
        assert encoder.encode(entries, 0, "") == b"".join(entry.event for entry in entries)
    for content in ([first], 0, ""), ([first], 3, "1"), ([first], None, "1"), ([], 0, "1"), ([], 0, "2"):
        assert encoder.encode(*content) == messages.server_sent_events(*content)


@given(
    st.lists(st.tuples(st.integers(0, 2), st.integers(0, 2), st.booleans(), st.sets(st.sampled_from("abc")))),
    st.dictionaries(st.integers(0, 3), st.integers(0, 9)),
    st.sampled_from([None, "a", "ab", "x"]),
)
def test_snapshot_starts_at_first_unseen_entry(records, seen, keys):
    buffer = StreamBuffer(6, 1000)
    for partition, gap, is_hidden, routes in records:
        buffer.add(Record(partition, buffer.offsets.get(partition, 0) + gap), None if is_hidden else "x", 0, routes)
    entries = list(buffer.snapshot(None))
    start = min([each.number for each in entries if each.offset >= seen.get(each.partition, 0)], default=buffer.end)
    assert buffer.first_unseen(seen) == start
    expected = [each for each in entries if each.number >= start and (keys is None or each.routing_keys & set(keys))]
    snapshots = buffer.snapshot(keys, start), buffer.snapshot(keys, start, newest_first=True)
    buffer.add(Record(3, 0), "later", 0, "a")
    assert list(map(list, snapshots)) == [expected, expected[::-1]]


@pytest.mark.parametrize("text", ["", "x", "x" * 900, "\u044f" * 450], ids=["empty", "small", "latin", "cyrillic"])
def test_stored_forms_are_proportional_to_the_byte_limit(text):
    buffer = StreamBuffer(10000, 2000)
    buffer.begin(dict.fromkeys(range(48), 10**8))
    for number in range(300):
        last = buffer.add(Record(0, 10**8 + number), text)
    stored = sum(len(each.encoded) + len(each.quoted) + len(each.unquoted.encode()) for each in buffer.snapshot(None))
    assert stored <= 3 * buffer.max_bytes
    expected = json.dumps({"records": [text], "missed": 0, "last": last.event_id})
    assert messages.websocket_message([last], 0, "") == expected.encode()
