import binascii
import os
import pathlib
import struct

import cramjam
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kiel import compression, exc
from kiel.compression import lz4_blocks

LZ4 = compression.LZ4
LIMIT = 1000000
PLAIN = b"".join(b"%d of a few thousand different lines\n" % number for number in range(5000))
HEADER = binascii.unhexlify("04224d18604082")
LINKED_HEADER = binascii.unhexlify("04224d184040c0")
LARGE_BLOCK_HEADER = binascii.unhexlify("04224d18607073")
END = b"\0" * 4
# lz4.frame.compress() of the package lz4 4.4.5 (liblz4 1.9.4) wrote these, with the options in their names.
FRAMES = pathlib.Path(__file__).with_name("lz4_frames")
FRAME_CONTENT = PLAIN[:300] * 1000


def frame_of(header, *blocks):
    return header + b"".join(struct.pack("<I", len(block)) + block for block in blocks) + END


def outcome(decompress, packed):
    try:
        return decompress(packed)
    except exc.ProtocolError as error:
        return type(error), str(error)


# As Java's client writes them, for these formats.
@pytest.mark.parametrize("magic, header", [(0, "04224d1860401a"), (1, "04224d18604082"), (2, "04224d18604082")])
def test_headers(magic, header):
    packed = compression.compress(LZ4, PLAIN, magic=magic)
    assert binascii.hexlify(packed[:7]).decode("ascii") == header
    assert compression.decompress(LZ4, packed, LIMIT) == PLAIN


def test_frames_that_others_may_write():
    """Linked blocks, larger ones, checksums and the content's size; each also with the wrong header checksum."""
    from_elsewhere = [path.read_bytes() for path in FRAMES.glob("*.lz4")]
    assert len({packed[4:6] for packed in from_elsewhere}) == 8
    for packed in from_elsewhere:
        assert compression.decompress(LZ4, packed, LIMIT) == FRAME_CONTENT
        at = 14 if packed[4] & 8 else 6
        read = []
        for checksum in range(256):
            changed = bytearray(packed)
            changed[at] = checksum
            try:
                read.append(compression.decompress(LZ4, bytes(changed), LIMIT) == FRAME_CONTENT)
            except exc.ProtocolError:
                pass
        assert read in ([True, True], [True])


def test_a_dictionary_is_refused():
    packed = bytearray(compression.compress(LZ4, PLAIN))
    packed[4] |= 1
    with pytest.raises(exc.ProtocolError) as caught:
        compression.decompress(LZ4, bytes(packed), LIMIT)
    assert "dictionary" in str(caught.value)


@pytest.mark.parametrize("plain", [b"", b"a", PLAIN[:300], PLAIN, os.urandom(70000)], ids=len)
def test_liblz4_reads_the_frames(plain):
    assert bytes(cramjam.lz4.decompress(compression.compress(LZ4, plain))) == plain
    small = plain[: compression.SMALL_BYTES]
    assert bytes(cramjam.lz4.decompress(compression.compressor(LZ4)(small))) == small


def test_linked_blocks_refer_to_uncompressed_blocks():
    noise = os.urandom(66000)
    plain = noise + noise[30000:] + os.urandom(40000) + PLAIN * 2
    compressor = cramjam.lz4.Compressor(block_linked=True)
    compressor.compress(plain)
    packed = bytes(compressor.finish())
    # The first block is uncompressed, and has 64 KiB.
    assert packed[7:11] == b"\0\0\x01\x80" and not packed[4] & 0x20
    assert compression.decompress(LZ4, packed, LIMIT) == plain


@pytest.mark.parametrize("length", [1, 13, 14, 15, 268, 269, 270])
def test_linked_block_follows_a_short_block(length):
    # One literal, a match of four bytes that starts in the preceding block, and twelve literals.
    second = b"\x10b\x02\x00\xc0" + b"c" * 12
    first = lz4_blocks.encoder(None)(b"a" * length)
    packed = frame_of(LINKED_HEADER, first, second)
    assert compression.decompress(LZ4, packed, LIMIT) == b"a" * length + b"babab" + b"c" * 12
    for corrupt in frame_of(HEADER, first, second), frame_of(LINKED_HEADER, first, b"\xf0\xff"):
        with pytest.raises(exc.ProtocolError, match="corrupt block"):
            compression.decompress(LZ4, corrupt, LIMIT)


def test_block_size_is_enforced_after_a_frame_with_larger_blocks():
    block = lz4_blocks.encoder(None)(PLAIN)
    decompress = compression.decompressor(LZ4, LIMIT)
    assert decompress(frame_of(LARGE_BLOCK_HEADER, block)) == PLAIN
    with pytest.raises(exc.ProtocolError, match="block size"):
        decompress(frame_of(HEADER, block))


def test_block_that_resembles_a_size_prefix_is_read_as_a_block():
    # After its first four bytes, this is also a valid block of ten literals.
    literals = b"\0\0\0\xa0" + b"x" * 10
    assert compression.decompress(LZ4, frame_of(HEADER, b"\xe0" + literals), LIMIT) == literals


def test_large_block_that_resembles_a_size_prefix_is_read_as_a_block():
    """This block overflows the first buffer. cramjam then tries it as a size and a block of 286 literals."""
    literals = b"\x10\0\0\xf0\xff\x10"
    block = b"\x6f" + literals + b"\x01\0" + b"\xff" * 270 + b"\0\xc0" + b"c" * 12
    plain = literals + b"\x10" * (19 + 255 * 270) + b"c" * 12
    assert compression.decompress(LZ4, frame_of(LARGE_BLOCK_HEADER, block), LIMIT) == plain
    assert compression.decompressor(LZ4, LIMIT)(frame_of(LARGE_BLOCK_HEADER, block)) == plain


def test_block_with_a_size_prefix_is_refused():
    with pytest.raises(exc.ProtocolError, match="corrupt block"):
        compression.decompress(LZ4, frame_of(HEADER, bytes(cramjam.lz4.compress_block(b"a" * 100))), LIMIT)


def test_wrong_content_size_is_refused():
    header = binascii.unhexlify("04224d18684001000000000000002c")
    with pytest.raises(exc.ProtocolError, match="declares 1 bytes, but holds 0"):
        compression.decompress(LZ4, header + END, LIMIT)


@given(data=st.data(), limit=st.sampled_from([299, 300, LIMIT]))
def test_decompressor_agrees_with_pieces(data, limit):
    """Invariant: the single-call path returns and raises the same as the general one."""
    plain = data.draw(st.sampled_from([b"", b"a", PLAIN[:300], bytes(range(256)) + PLAIN[:44]]))
    packed = compression.compress(LZ4, plain)
    at = data.draw(st.integers(0, len(packed)))
    changed = packed[:at] + data.draw(st.binary(max_size=2)) + packed[at + data.draw(st.integers(0, 2)) :]
    for each in packed, changed:
        expected = outcome(lambda frame: compression.decompress(LZ4, frame, limit), each)
        assert outcome(compression.decompressor(LZ4, limit), each) == expected
