import binascii
import os
import struct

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


@pytest.fixture(scope="module", autouse=True, params=["cramjam", "lz4"])
def library(request):
    pytest.importorskip(request.param)
    before = lz4_blocks._library
    lz4_blocks._library = lz4_blocks.CramjamBlocks() if request.param == "cramjam" else lz4_blocks.Lz4Blocks()
    yield lz4_blocks._library
    lz4_blocks._library = before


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


def frames(plain=PLAIN):
    frame = pytest.importorskip("lz4.frame")
    for block_size in (frame.BLOCKSIZE_MAX64KB, frame.BLOCKSIZE_MAX256KB):
        for checksum in (False, True):
            for size in (False, True):
                yield frame.compress(
                    plain, block_size=block_size, content_checksum=checksum, block_checksum=checksum, store_size=size
                )


def test_frames_that_others_may_write():
    """Linked blocks, larger ones, checksums and the content's size; each also with the wrong header checksum."""
    from_elsewhere = list(frames())
    assert len({packed[4:6] for packed in from_elsewhere}) == 8
    for packed in from_elsewhere:
        assert compression.decompress(LZ4, packed, LIMIT) == PLAIN
        at = 14 if bytearray(packed)[4] & 8 else 6
        read = []
        for checksum in range(256):
            changed = bytearray(packed)
            changed[at] = checksum
            try:
                read.append(compression.decompress(LZ4, bytes(changed), LIMIT) == PLAIN)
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
    frame = pytest.importorskip("lz4.frame")
    assert frame.decompress(compression.compress(LZ4, plain)) == plain
    small = plain[: compression.SMALL_BYTES]
    assert frame.decompress(compression.compressor(LZ4)(small)) == small


def test_linked_blocks_refer_to_uncompressed_blocks():
    noise = os.urandom(66000)
    plain = noise + noise[30000:] + os.urandom(40000) + PLAIN * 2
    for packed in frames(plain):
        assert compression.decompress(LZ4, packed, LIMIT) == plain


@pytest.mark.parametrize("length", [1, 13, 14, 15, 268, 269, 270])
def test_linked_block_follows_a_short_block(library, length):
    # One literal, a match of four bytes that starts in the preceding block, and twelve literals.
    second = b"\x10b\x02\x00\xc0" + b"c" * 12
    first = library.encoder(None)(b"a" * length)
    packed = frame_of(LINKED_HEADER, first, second)
    assert compression.decompress(LZ4, packed, LIMIT) == b"a" * length + b"babab" + b"c" * 12
    for corrupt in frame_of(HEADER, first, second), frame_of(LINKED_HEADER, first, b"\xf0\xff"):
        with pytest.raises(exc.ProtocolError, match="corrupt block"):
            compression.decompress(LZ4, corrupt, LIMIT)


def test_block_size_is_enforced_after_a_frame_with_larger_blocks(library):
    block = library.encoder(None)(PLAIN)
    decompress = compression.decompressor(LZ4, LIMIT)
    assert decompress(frame_of(LARGE_BLOCK_HEADER, block)) == PLAIN
    with pytest.raises(exc.ProtocolError, match="block size"):
        decompress(frame_of(HEADER, block))


def test_block_that_resembles_a_size_prefix_is_read_as_a_block():
    # After its first four bytes, this is also a valid block of ten literals.
    literals = b"\0\0\0\xa0" + b"x" * 10
    assert compression.decompress(LZ4, frame_of(HEADER, b"\xe0" + literals), LIMIT) == literals


def test_wrong_content_size_is_refused():
    packed = [each for each in frames(b"a") if bytearray(each)[4] & 8][0]
    with pytest.raises(exc.ProtocolError, match="declares 1 bytes, but holds 0"):
        compression.decompress(LZ4, packed[:15] + END, LIMIT)


@given(data=st.data(), limit=st.sampled_from([299, 300, LIMIT]))
def test_decompressor_agrees_with_pieces(data, limit):
    """Invariant: the single-call path returns and raises the same as the general one."""
    plain = data.draw(st.sampled_from([b"", b"a", PLAIN[:300], bytes(bytearray(range(256))) + PLAIN[:44]]))
    packed = compression.compress(LZ4, plain)
    at = data.draw(st.integers(0, len(packed)))
    changed = packed[:at] + data.draw(st.binary(max_size=2)) + packed[at + data.draw(st.integers(0, 2)) :]
    for each in packed, changed:
        expected = outcome(lambda frame: compression.decompress(LZ4, frame, limit), each)
        assert outcome(compression.decompressor(LZ4, limit), each) == expected
