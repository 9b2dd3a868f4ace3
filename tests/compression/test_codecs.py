"""What holds for every codec."""
import os
import random
import sys

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kiel import compression, exc
from kiel.compression import lz4_blocks
from tests.compression import codecs

LIMIT = 1000000
MOST_PIECE_BYTES = 256 * 1024

every_codec = pytest.mark.parametrize("codec", [compression.number(name) for name in codecs.NAMES], ids=codecs.NAMES)
LIBRARIES = [("snappy", "snappy", "python-snappy"), ("zstd", "zstandard", "zstandard")]
LIBRARIES.append(("lz4", "cramjam", "cramjam"))


def plain_or_error(codec, packed):
    try:
        plain = compression.decompress(codec, packed, LIMIT)
    except exc.ProtocolError:
        return None
    assert type(plain) is bytes and len(plain) <= LIMIT
    return plain


@every_codec
@settings(deadline=None)
@given(plain=st.binary(max_size=2000), times=st.integers(1, 40), data=st.data(), magic=st.integers(0, 2))
def test_round_trip(codec, plain, times, data, magic):
    """Invariant: what is compressed comes back, at any level, for any message format."""
    level = data.draw(st.sampled_from(codecs.LEVELS[compression.name(codec)]))
    packed = compression.compress(codec, plain * times, level, magic)
    assert compression.decompress(codec, packed, LIMIT) == plain * times


@every_codec
def test_compressor_round_trip(codec):
    for level in codecs.LEVELS[compression.name(codec)]:
        compress = compression.compressor(codec, level)
        for plain in (b"", b"a", os.urandom(compression.SMALL_BYTES), b"\0" * compression.SMALL_BYTES):
            assert compression.decompress(codec, compress(plain), LIMIT) == plain


@every_codec
def test_lengths_around_those_of_blocks(codec):
    noise = os.urandom(256 * 1024 + 1)
    for size in (32, 64, 128, 256):
        for length in range(size * 1024 - 1, size * 1024 + 2):
            for plain in (noise[:length], b"\0" * length):
                assert compression.decompress(codec, compression.compress(codec, plain), length) == plain


@every_codec
def test_cut_short_anywhere(codec):
    for plain in (b"", b"a", b"abc" * 1000, os.urandom(40000), b"\0" * 600000):
        packed = compression.compress(codec, plain)
        for end in list(range(min(60, len(packed)))) + list(range(max(len(packed) - 60, 0), len(packed))):
            # The framing of snappy has no end: whole blocks may be missing.
            found = plain_or_error(codec, packed[:end])
            assert found is None or codec == compression.SNAPPY and plain.startswith(found) and found != plain


@every_codec
@pytest.mark.parametrize("garbage", [b"\0", b"\xff", b"garbage", b"\0" * 100])
def test_trailing_garbage(codec, garbage):
    for plain in (b"plain", b"\0" * 600000, os.urandom(70000)):
        with pytest.raises(exc.ProtocolError):
            compression.decompress(codec, compression.compress(codec, plain) + garbage, LIMIT)


@every_codec
def test_nothing_is_not_a_stream(codec):
    with pytest.raises(exc.ProtocolError):
        compression.decompress(codec, b"", LIMIT)


@every_codec
@given(data=st.binary(max_size=200))
def test_any_bytes(codec, data):
    """Invariant: any bytes are plain bytes within the limit or a ProtocolError, also behind a right beginning."""
    start = compression.compress(codec, b"")
    for length in (0, 4, 5, 6, 7, 8, 16):
        plain_or_error(codec, start[:length] + data)


@every_codec
@given(data=st.data())
def test_any_change_of_a_valid_stream(codec, data):
    """Invariant: as above, for bytes that are nearly right, which get deeper into the libraries."""
    plain = data.draw(st.sampled_from([b"", b"a", b"some text, " * 900, b"\0" * 300000, bytes(range(256))]))
    changed = compression.compress(codec, plain, magic=data.draw(st.sampled_from([0, 2])))
    new = st.sampled_from([b"", b"\0", b"\xff", b"\x7f", b"\xff" * 5, b"\x7f\xff\xff\xff"]) | st.binary(max_size=9)
    for _ in range(data.draw(st.integers(1, 4))):
        start = data.draw(st.integers(0, min(len(changed), 40)) | st.integers(0, len(changed)))
        changed = changed[:start] + data.draw(new) + changed[start + data.draw(st.integers(0, 9)):]
    plain_or_error(codec, changed)


@every_codec
def test_part_of_the_data(codec):
    packed = compression.compress(codec, b"plain")
    pieces = compression.pieces(codec, b"before" + packed + b"after", LIMIT, 6, 6 + len(packed))
    assert b"".join(pieces) == b"plain"


@every_codec
def test_the_limit_is_exact(codec):
    packed = compression.compress(codec, b"\0" * 700000)
    assert len(compression.decompress(codec, packed, 700000)) == 700000
    for limit in (699999, 1, 0):
        with pytest.raises(exc.ProtocolError) as caught:
            compression.decompress(codec, packed, limit)
        assert "limit" in str(caught.value)
    assert compression.decompress(codec, compression.compress(codec, b""), 0) == b""


@every_codec
def test_a_bomb_is_stopped_at_the_limit(codec):
    packed = compression.compress(codec, b"\0" * 50000000)
    seen = []
    with pytest.raises(exc.ProtocolError):
        for piece in compression.pieces(codec, packed, LIMIT):
            seen.append(len(piece))
    assert sum(seen) <= LIMIT
    assert max(seen) <= MOST_PIECE_BYTES


@every_codec
def test_streams_do_not_disturb_each_other(codec):
    """An event loop goes on with others between the steps of one."""
    plains = [os.urandom(300000), b"".join(b"%d\n" % number for number in range(60000)), b"\0" * 900000]
    packed = in_turn([compression.compress_pieces(codec, plain) for plain in plains])
    assert in_turn([compression.pieces(codec, each, LIMIT) for each in packed]) == plains


def in_turn(streams):
    """What each one yields in all, a piece of each at a time."""
    found = [[] for _ in streams]
    running = list(zip(streams, found))
    while running:
        running = [(stream, pieces) for stream, pieces in running if took(stream, pieces)]
    return [b"".join(pieces) for pieces in found]


def took(stream, pieces):
    piece = next(stream, None)
    pieces.append(piece or b"")
    return piece is not None


@pytest.mark.parametrize("name, level", [
    ("snappy", 1), ("snappy", 0), ("lz4", 0), ("lz4", 18), ("lz4", 1.0), ("zstd", 23), ("zstd", -131073), ("zstd", "3"),
])  # fmt: skip
def test_levels_that_do_not_exist(name, level):
    with pytest.raises(exc.ConfigurationError) as caught:
        compression.compress(compression.number(name), b"", level)
    assert "compression_level" in str(caught.value) and name in str(caught.value)


@pytest.mark.parametrize("name, smaller, larger", [("lz4", 17, 1), ("zstd", 22, 1), ("zstd", 1, -1000)])
def test_levels_matter(name, smaller, larger):
    chance = random.Random(5)
    plain = b"".join(b"%d of a few thousand lines\n" % chance.randrange(5000) for _ in range(5000))
    codec = compression.number(name)
    assert len(compression.compress(codec, plain, smaller)) < len(compression.compress(codec, plain, larger))


@pytest.mark.parametrize("name, module, package", LIBRARIES)
def test_a_library_that_is_missing_is_named(name, module, package, monkeypatch):
    codec = compression.number(name)
    monkeypatch.setitem(sys.modules, module, None)
    lz4_blocks.library.cache_clear()
    for call in (
        lambda: compression.check(codec),
        lambda: compression.compress(codec, b"plain"),
        lambda: compression.decompress(codec, b"packed", LIMIT),
    ):
        with pytest.raises(exc.MissingDependencyError) as caught:
            call()
        assert "pip install %s)" % package in str(caught.value)


@pytest.mark.parametrize("failure", ["OSError('a wrong libc')", "RuntimeError()", "SystemError('no')"])
def test_a_library_that_cannot_be_imported_is_named(failure, monkeypatch, tmpdir):
    tmpdir.join("zstandard.py").write("raise " + failure)
    monkeypatch.delitem(sys.modules, "zstandard", raising=False)
    monkeypatch.syspath_prepend(str(tmpdir))
    with pytest.raises(exc.MissingDependencyError) as caught:
        compression.check(compression.ZSTD)
    assert "zstandard" in str(caught.value)
