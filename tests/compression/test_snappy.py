import struct

import pytest

from kiel import compression, exc
from kiel.compression import snappy

SNAPPY = compression.SNAPPY
HEADER = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01"
LIMIT = 1000000
# "abcabcabc": its length, the literal "abc", and six bytes from three back
RAW = b"\x09\x08abc\x09\x03"


def block(raw):
    return struct.pack(">i", len(raw)) + raw


def test_framed_and_raw():
    assert compression.decompress(SNAPPY, RAW, LIMIT) == b"abcabcabc"
    assert compression.decompress(SNAPPY, HEADER + block(RAW) * 3, LIMIT) == b"abcabcabc" * 3


def test_concatenated_streams_are_read_as_one():
    stream = HEADER + block(RAW)
    packed = stream + HEADER + stream + block(RAW) + HEADER
    assert compression.decompress(SNAPPY, packed, 27) == snappy.decompressor(27)(packed) == b"abcabcabc" * 3
    with pytest.raises(exc.DecompressionLimitError):
        compression.decompress(SNAPPY, packed, 26)


@pytest.mark.parametrize("size", range(1, len(HEADER)))
def test_truncated_header_of_second_stream_is_refused(size):
    with pytest.raises(exc.ProtocolError):
        compression.decompress(SNAPPY, HEADER + block(RAW) + HEADER[:size], LIMIT)


def test_what_is_written_is_framed():
    packed = compression.compress(SNAPPY, b"a" * 32769)
    assert packed.startswith(HEADER)
    assert packed.endswith(block(b"\x01\x00a"))
    assert compression.compress(SNAPPY, b"") == HEADER


@pytest.mark.parametrize("length", [b"\x80\x80\x80\x80\x08", b"\xff\xff\xff\xff\x0f", b"\xff" * 5, b"\xff" * 20])
def test_a_claimed_length_is_checked_first(length):
    for raw in (length, length + RAW[1:]):
        for packed in (raw, HEADER + block(raw)):
            for limit in (LIMIT, 1 << 40):
                with pytest.raises(exc.ProtocolError):
                    compression.decompress(SNAPPY, packed, limit)


@pytest.mark.parametrize("length", [-1, -(1 << 31), (1 << 31) - 1, len(RAW) + 1, 0, 1])
def test_lengths_of_blocks_that_cannot_be(length):
    with pytest.raises(exc.ProtocolError):
        compression.decompress(SNAPPY, HEADER + struct.pack(">i", length) + RAW, LIMIT)


def test_the_limit_is_for_all_blocks():
    assert len(compression.decompress(SNAPPY, HEADER + block(RAW) * 3, 27)) == 27
    with pytest.raises(exc.ProtocolError):
        compression.decompress(SNAPPY, HEADER + block(RAW) * 3, 26)
