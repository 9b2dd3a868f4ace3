import itertools
import struct
import zlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kiel import exc
from kiel.protocol import records
from kiel.protocol.records import chosen, crc32c_pure, pure
from tests.protocol.records import craft
from tests.support.messages import CHARACTERS

pytestmark = pytest.mark.slow

ALLOWED = (exc.ProtocolError, exc.UnsupportedCodecError, exc.UnsupportedVersionError)

contents = st.one_of(st.none(), st.just(b""), st.just(b"x"), st.binary(max_size=300))
# Those of a batch are told by how far they are from its first, which has to fit into 64 bits.
timestamps = st.one_of(st.integers(-1, 10000), st.integers(-1, 2**63 - 2))
names = st.text(CHARACTERS, max_size=10)
headers = st.one_of(st.none(), st.lists(st.tuples(names, contents), max_size=3))
appended = st.lists(st.tuples(timestamps, contents, contents, headers), min_size=1, max_size=20)
# Before magic 2 there were no headers.
plain = st.lists(st.tuples(timestamps, contents, contents), min_size=1, max_size=20)
codecs = st.sampled_from(craft.codecs())
old_formats = st.sampled_from([each for each in craft.FORMATS if each[0] != 2])
changes = st.lists(st.tuples(st.integers(0, 2**16), st.integers(0, 255)), min_size=1, max_size=4)
steps = st.sampled_from([1, 2, 500])


def built(codec, records_in, magic=2):
    builder = records.builder(magic, codec)
    for one in records_in:
        builder.append(*one)
    return builder.build()


# Invariant: what is appended is what is read, at offsets 0, 1, 2 ...
@settings(deadline=None)
@given(codecs, appended, steps)
def test_round_trip(codec, records_in, step):
    expected = [(n, one[0], one[1], one[2], tuple(one[3] or ())) for n, one in enumerate(records_in)]
    data = built(codec, records_in)
    assert craft.rows(data, step) == expected
    batch = craft.only(data)
    assert batch.max_timestamp == max(one[0] for one in records_in)
    assert batch.size == len(data)


# Invariant: null, empty and b"x", as key and as value, are nine different records.
def test_nine_different_records():
    nine = list(itertools.product([None, b"", b"x"], repeat=2))
    for magic, codec in craft.FORMATS:
        data = built(codec, [(5, key, value, None) for key, value in nine], magic)
        assert [row[2:4] for row in craft.rows(data)] == nine
        assert len(set(built(codec, [(5, key, value, None)], magic) for key, value in nine)) == 9


# Invariant: what is appended to a message set is what is read, at offsets 0, 1, 2 ...; magic 0 has no timestamps.
@settings(deadline=None)
@given(old_formats, plain, steps)
def test_round_trip_of_message_sets(made, records_in, step):
    magic, codec = made
    data = built(codec, records_in, magic)
    expected = [(n, one[0] if magic else -1, one[1], one[2], ()) for n, one in enumerate(records_in)]
    assert craft.rows(data, step) == expected
    (found,) = records.batches(craft.span(data))
    assert found.size == len(data) and found.next_offset == len(records_in)
    assert found.max_timestamp == (max(one[0] for one in records_in) if magic else -1)


def outcome(data):
    """The rows that ``data`` holds, checked for their types, or the error that it is; anything else fails."""
    try:
        found = craft.rows(data, max_decompressed_bytes=100000)
    except ALLOWED as error:
        return error
    for offset, timestamp, key, value, row_headers in found:
        assert offset >= 0 and isinstance(timestamp, int)
        assert all(content is None or type(content) is bytes for content in (key, value))
        assert all(type(name) is str for name, _ in row_headers)
    return found


# Invariant: any bytes are records, or one of three errors.
@settings(deadline=None)
@given(st.binary(max_size=300))
def test_any_bytes(data):
    outcome(data)


# Invariant: any bytes in the place of records, in a batch that is right otherwise, are records or an error.
@settings(deadline=None)
@given(st.binary(max_size=200), st.integers(0, 20), st.integers(0, 15))
def test_any_payload(payload, count, attributes):
    outcome(craft.batch(payload, count=count, attributes=attributes, last_offset_delta=max(count, 1)))


# Invariant: a batch with bytes changed or cut out, its checksum made right again, is records or an error.
@given(codecs, appended, changes, st.data())
def test_any_mutation(codec, records_in, changed, draw):
    data = bytearray(built(codec, records_in))
    for place, octet in changed:
        data[place % len(data)] = octet
    if draw.draw(st.booleans()):
        cut = draw.draw(st.integers(61, len(data)))
        del data[cut : cut + draw.draw(st.integers(1, 20))]
        data[8:12] = bytearray(struct.pack(">i", len(data) - 12))
    data[17:21] = bytearray(struct.pack(">I", crc32c_pure.crc32c(bytes(data[21:]))))
    outcome(bytes(data) + built(0, [(5, None, b"next", None)]))


def mended(data):
    """Messages with their checksums made right again, as far as their lengths lead."""
    data, position = bytearray(data), 0
    while position + 26 <= len(data):
        (length,) = struct.unpack_from(">i", bytes(data), position + 8)
        end = position + 12 + length
        if length < 4 or end > len(data):
            break
        data[position + 12 : position + 16] = bytearray(
            struct.pack(">I", zlib.crc32(bytes(data[position + 16 : end])) & 0xFFFFFFFF)
        )
        position = end
    return bytes(data)


# Invariant: a message set with bytes changed or cut out, inside of a wrapper or not, is records or an error, however
# right its checksums are.
@given(st.sampled_from([0, 1]), plain, changes, st.integers(0, 3), st.data())
def test_any_mutation_of_message_sets(magic, records_in, changed, wrappers, draw):
    data = bytearray(built(0, records_in, magic))
    for place, octet in changed:
        data[place % len(data)] = octet
    if draw.draw(st.booleans()):
        cut = draw.draw(st.integers(0, len(data)))
        del data[cut : cut + draw.draw(st.integers(1, 20))]
    data = mended(data)
    for _ in range(wrappers):
        data = craft.wrapper(data, draw.draw(st.integers(0, 30)), draw.draw(st.integers(0, 1)))
    data += built(0, [(5, None, b"next", None)])
    found = outcome(data)
    if isinstance(found, list) and found:
        assert max(end for _, end, _ in records.ends(craft.span(data))) > max(row[0] for row in found)


# Invariant: a changed bit under the checksum is never read as records.
@settings(deadline=None)
@given(codecs, appended, st.integers(0, 2**16), st.integers(0, 7))
def test_any_flipped_bit(codec, records_in, place, bit):
    data = bytearray(built(codec, records_in))
    data[17 + place % (len(data) - 17)] ^= 1 << bit
    assert isinstance(outcome(bytes(data)), exc.ProtocolError)


# Invariant: the same holds for a message, but for magic and the bits of the codec.
@settings(deadline=None)
@given(old_formats, st.tuples(timestamps, contents, contents), st.integers(0, 2**16), st.integers(0, 7))
def test_any_flipped_bit_of_a_message(made, record_in, place, bit):
    data = bytearray(built(made[1], [record_in], made[0]))
    data[18 + place % (len(data) - 18)] ^= 1 << bit
    assert isinstance(outcome(bytes(data)), exc.ProtocolError)


def read_by(implementation, data, step):
    """[(offset, timestamp, key, value, headers)] by one implementation, or "refused"."""
    found, batch = [], craft.only(data)
    try:
        for columns in implementation.decode(batch, data, 61, len(data), step):
            headers = columns.headers or [()] * columns.count
            found += zip(columns.offsets, columns.timestamps, columns.keys, columns.values, headers)
    except exc.ProtocolError:
        return "refused"
    return found


# Invariant: both implementations read the same of any bytes.
@settings(max_examples=6 * settings.default.max_examples)
@given(appended, changes, steps, st.integers(-(2**63), 2**63 - 1), st.booleans())
def test_both_read_the_same(records_in, changed, step, base_timestamp, by_broker):
    payload = bytearray(built(0, records_in)[61:])
    for place, octet in changed:
        payload[place % len(payload)] = octet
    data = craft.batch(
        bytes(payload), count=len(records_in), last_offset_delta=len(records_in), base_timestamp=base_timestamp,
        attributes=8 if by_broker else 0,
    )  # fmt: skip
    assert read_by(chosen, data, step) == read_by(pure, data, step)


# Invariant: both write the same.
@settings(deadline=None)
@given(appended)
def test_both_write_the_same(records_in):
    encoders = [implementation.Encoder(61) for implementation in (chosen, pure)]
    for encoder in encoders:
        for each in records_in:
            encoder.append(*each)
    first, second = [
        (each.count, each.size, each.base_timestamp, each.max_timestamp, each.encoded()) for each in encoders
    ]
    assert first == second
