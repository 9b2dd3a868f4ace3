"""Both codecs read runs of batches exactly as the Python decoder reads them one by one."""

import random
import struct

import pytest
from _pytest.monkeypatch import MonkeyPatch
from hypothesis import given, settings
from hypothesis import strategies as st

from kiel import compression
from kiel.consuming.partitions.partition import WORKING, PartitionReader
from kiel.exc import ProtocolError
from kiel.protocol import records
from kiel.protocol.records import chosen, crc32c, crc32c_pure, pure, runs, varints
from tests.consuming.partitions.test_partition import (
    ABORT,
    COMMIT,
    batch,
    fed,
    in_transaction,
    marker,
    reader_at,
    taken,
)
from tests.protocol.records import craft
from tests.support.batches import APPEND_TIME, CONTROL, TRANSACTIONAL, flipped, rechecked

compiled_only = pytest.mark.skipif(records.implementation != "compiled", reason="a limit of the compiled decoder")

COMPRESSED = [codec for codec in craft.codecs() if codec != compression.NONE]


def encoded(content):
    return varints.encode(-1) if content is None else varints.encode(len(content)) + content


def random_record(rng, delta, keys):
    contents = [None, b"", b"value", b"x" * 200]
    headers = [
        encoded(rng.choice([b"", b"trace", b"\xc3\xa4", b"n" * 70])) + encoded(rng.choice(contents))
        for _ in range(rng.choice([0, 0, 1, 3]))
    ]
    key = encoded(rng.choice(keys or contents))
    value = encoded(rng.choice(contents))
    return craft.record(rng.randint(-5, 99999), delta, key, value, varints.encode(len(headers)) + b"".join(headers))


def random_messages(rng, offset, magic):
    """Return plain or wrapped messages and the offset after them."""
    deltas = sorted(rng.sample(range(5), rng.choice([1, 1, 3])))
    last = offset + deltas[-1]
    codec = rng.choice(craft.codecs(magic))
    base = 0 if magic and codec else offset
    contents = [None, b"", b"value", b"x" * 200]
    data = b"".join(craft.message(rng.choice(contents), base + at, magic, rng.choice(contents), at) for at in deltas)
    if codec:
        nested = craft.wrapper(data, base + deltas[-1], magic, codec)
        beyond_wrapper = craft.message(b"", last + 1, magic)
        inside = rng.choice([data] * 40 + [nested, b"", data[:-1], data + data, flipped(data, -1), beyond_wrapper])
        data = craft.wrapper(inside, last, magic, codec, rng.choice([0, 0, APPEND_TIME]), key=rng.choice(contents))
    return data, last + 1


def random_batch(rng, offset, epoch, magic):
    """Return a batch of any kind and the offset after it."""
    if magic < 2:
        return random_messages(rng, offset, magic)
    attributes = rng.choice([0, 0, APPEND_TIME, TRANSACTIONAL, TRANSACTIONAL, TRANSACTIONAL | CONTROL])
    keys = [struct.pack(">hh", 0, kind) for kind in (ABORT, ABORT, COMMIT, 9)] + [b""] if attributes & CONTROL else None
    deltas = sorted(rng.sample(range(5), rng.choice([0, 1, 1, 1, 3])))
    last = max(deltas or [0]) + rng.choice([0, 0, 2])
    codec = rng.choice([0, 0] + craft.codecs())
    data = craft.batch(
        compression.compress(codec, b"".join(random_record(rng, delta, keys) for delta in deltas)),
        base_offset=offset,
        last_offset_delta=last,
        count=len(deltas),
        attributes=attributes | codec,
        leader_epoch=epoch,
        producer_id=rng.randint(1, 2),
        base_timestamp=rng.choice([offset, 2**63 - 1]),
    )
    return data, offset + last + 1


def random_log(rng):
    batches = []
    offset = 0
    epoch = 0
    magic = None
    for _ in range(rng.randint(1, 20)):
        if magic is None or rng.random() < 0.15:
            magic = rng.choice([0, 1, 2, 2, 2])
        epoch += rng.random() < 0.2
        data, offset = random_batch(rng, max(0, offset + rng.choice([0, 0, 0, 7, -1])), epoch, magic)
        if rng.random() < 0.05:
            data = flipped(data, rng.randrange(len(data)))
            data = rng.choice([data, rechecked(data)])
        batches.append(data)
    return b"".join(batches), offset


def observe(data, start, aborted, limit):
    """Return everything that a consumer can learn from one fetch."""
    reader = PartitionReader("events", 0, max_decompressed_bytes=limit)
    reader.seek(start)
    seen = [type(fed(reader, data, aborted)), reader.buffer.fetch_offset, reader.buffer.fetched_epoch]
    for piece in iter(reader.peek, None):
        if piece is not WORKING:
            values = [piece.columns.values[piece.start]]
            (record,) = piece.columns.records("events", 0, piece.timestamp_type, piece.start, values)
            reader.take(1)
            seen.append((tuple(record), reader.position, reader.progress.epoch_before(reader.position)))
    error = reader.error and (reader.error.offset, type(reader.error.cause))
    return seen + [
        error,
        reader.position,
        reader.progress.epoch_before(reader.position),
        reader.buffer.size,
        reader.open_bytes,
    ]


@settings(max_examples=6 * settings.default.max_examples, deadline=None)
@given(st.integers(0, 2**32))
def test_runs_match_batch_by_batch_decoding(seed):
    rng = random.Random(seed)
    data, end = random_log(rng)
    aborted = [(rng.randint(1, 2), rng.randint(0, end)) for _ in range(rng.randint(0, 4))]
    fetch = data, rng.choice([0, rng.randint(0, end)]), aborted, rng.choice([500, 10**6, 10**6])
    default_runs = observe(*fetch)
    with MonkeyPatch().context() as patch:
        patch.setattr(chosen, "decode_run", None)
        patch.setattr(chosen, "measure_run", None)
        patch.setattr(chosen, "decode", pure.decode)
        python_runs = observe(*fetch)
        patch.setattr(runs, "SMALL_BATCH_BYTES", 0)
        assert default_runs == python_runs == observe(*fetch)


def log_of(magic, codec, values, count):
    """Return `count` batches that each have these values."""
    batches = []
    for base in range(0, count * len(values), len(values)):
        if magic == 2:
            batches.append(batch(base, *values, codec=codec))
        else:
            data = b"".join(craft.message(value, base + at, magic) for at, value in enumerate(values))
            batches.append(craft.wrapper(data, base + len(values) - 1, magic, codec) if codec else data)
    return batches


@pytest.mark.parametrize("magic, codec", craft.FORMATS)
def test_small_batches_share_one_set_of_columns(magic, codec):
    reader = reader_at(0)
    fed(reader, b"".join(log_of(magic, codec, [b"value"], 20)))
    assert reader.peek().columns.offsets == list(range(20))


@pytest.mark.parametrize("magic", [0, 1, 2])
def test_corrupt_batch_raises_after_the_run_before_it(magic):
    batches = log_of(magic, compression.GZIP, [b"value"], 5)
    batches[3] = flipped(batches[3], -2)
    reader = reader_at(0)
    fed(reader, b"".join(batches))
    assert len(reader.peek()) == 3 and reader.error is None
    assert taken(reader) == [(offset, b"value") for offset in range(3)]
    assert reader.error.offset == 3 and "checksum" in str(reader.error)


@pytest.mark.parametrize("magic", [0, 1, 2])
@pytest.mark.parametrize(
    "values, budget, batches",
    [
        pytest.param([b""], 10**6, None, id="batches"),
        pytest.param([b""] * (pure.STEP // 3 + 1), 10**6, 2, id="records"),
        pytest.param([b"x" * (runs.RUN_BYTES // 4)], 10**6, 4, id="bytes"),
        pytest.param([b"x" * 1000], 2500, 3, id="budget"),
    ],
)
def test_python_run_ends_at_each_limit(monkeypatch, magic, values, budget, batches):
    monkeypatch.setattr(chosen, "decode_run", None)
    batches = batches or runs.RUN_BATCHES[magic]
    span = craft.span(b"".join(log_of(magic, compression.GZIP, values, batches + 2)))
    run, _ = records.next_run(span, 0, 0, records.AbortedTransactions([]), 10**6, budget)
    assert run.count == batches * len(values)
    assert run.decompressed_size > batches * len(b"".join(values))


@compiled_only
@pytest.mark.parametrize("codec", craft.codecs())
def test_compiled_run_holds_more_batches(codec):
    reader = reader_at(0)
    fed(reader, b"".join(batch(offset, b"value", codec=codec) for offset in range(50)))
    assert reader.peek().columns.offsets == list(range(50))


def test_batch_run_spans_transactions_and_skips_aborted_records():
    reader = reader_at(0, "committed")
    log = [in_transaction(at, 7, b"value") + marker(at + 1, 7, ABORT if at == 2 else COMMIT) for at in (0, 2, 4)]
    fed(reader, b"".join(log), [(7, 2)])
    assert reader.peek().columns.offsets == [0, 4]


@pytest.mark.parametrize("codec", craft.codecs())
@pytest.mark.parametrize("size", [100000, 300000])
def test_batch_run_memory_is_bounded_after_decompression(codec, size):
    reader = reader_at(0)
    fed(reader, b"".join(batch(offset, b"x" * size, codec=codec) for offset in range(10)))
    assert taken(reader, 1) and reader.open_bytes < 512 * 1024
    assert taken(reader) == [(offset, b"x" * size) for offset in range(1, 10)]


def compressed_log(codec, value):
    """Return four batches that are too large for a run until their compression ratio is known."""
    batches = [batch(offset, value, codec=codec) for offset in range(4)]
    assert 16 * 1024 < len(batches[0]) < 64 * 1024
    return batches


def random_bytes(size):
    rng = random.Random(size)
    return bytes(bytearray(rng.getrandbits(8) for _ in range(size)))


@compiled_only
@pytest.mark.parametrize("codec", COMPRESSED)
def test_known_compression_ratio_admits_larger_batches_to_a_run(codec):
    reader = reader_at(0)
    value = random_bytes(20000) + b"x" * 40000
    batches = compressed_log(codec, value)
    fed(reader, batches[0])
    assert taken(reader) == [(0, value)]
    fed(reader, b"".join(batches[1:]))
    assert reader.peek().columns.values == [value] * 3


@pytest.mark.parametrize("codec", COMPRESSED)
def test_batches_too_large_for_a_run_are_decompressed_once(codec, monkeypatch):
    monkeypatch.setattr(compression, "decompressor", lambda *_: pytest.fail("a run tried to decompress a batch"))
    reader = reader_at(0)
    value = random_bytes(20000) + b"x" * 300000
    fed(reader, b"".join(compressed_log(codec, value)))
    assert taken(reader) == [(offset, value) for offset in range(4)]


@pytest.mark.parametrize("codec", COMPRESSED)
def test_batch_that_exceeds_expected_compression_ratio_is_fully_read(codec):
    values = [random_bytes(20000), random_bytes(20000), b"x" * 600000, random_bytes(20000), b"last"]
    reader = reader_at(0)
    fed(reader, b"".join(batch(offset, value, codec=codec) for offset, value in enumerate(values)))
    assert taken(reader) == list(enumerate(values))


def test_checksums_are_verified_without_the_crc_instruction(monkeypatch):
    monkeypatch.setattr(crc32c, "crc32c", crc32c_pure.crc32c)
    reader = reader_at(0)
    fed(reader, batch(0, b"a") + batch(1, b"b") + flipped(batch(2, b"c"), -2))
    assert len(reader.peek()) == 2 and taken(reader) == [(0, b"a"), (1, b"b")]
    assert "checksum" in str(reader.error)


@pytest.mark.parametrize("key_size, value_excess", [(-2, 0), (10**6, 0), (-1, 1), (-1, -1)])
def test_wrapper_with_an_invalid_length_ends_the_run(key_size, value_excess):
    packed = compression.compress(compression.GZIP, craft.message(b"value", 2, 0))
    body = struct.pack(">ii", key_size, len(packed) + value_excess) + packed
    invalid = craft.message(offset=2, magic=0, attributes=compression.GZIP, body=body)
    reader = reader_at(0)
    fed(reader, b"".join(log_of(0, compression.GZIP, [b"value"], 2)) + invalid)
    assert len(taken(reader)) == 2 and "length" in str(reader.error)


@pytest.mark.parametrize("codec", COMPRESSED)
@pytest.mark.parametrize("size", [1, 300, 70000])
def test_run_decompressor_rejects_truncated_and_oversized_data(codec, size):
    packed = compression.compress(codec, b"x" * size + b"y")
    assert compression.decompressor(codec, size + 1)(packed) == b"x" * size + b"y"
    for limit, data in (size, packed), (size + 1, packed[:-1]):
        with pytest.raises(ProtocolError):
            compression.decompressor(codec, limit)(data)
