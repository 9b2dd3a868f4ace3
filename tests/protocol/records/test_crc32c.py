import ctypes
import os
import runpy
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kiel.protocol.records import chosen, crc32c, crc32c_pure
from tests.support.cache import ROOT

both = pytest.mark.parametrize("checksum", [crc32c.crc32c, crc32c_pure.crc32c], ids=["chosen", "pure"])


@both
@pytest.mark.parametrize(
    "data, expected",
    [
        (b"", 0),
        (b"123456789", 0xE3069283),
        # RFC 3720 (iSCSI), B.4
        (b"\x00" * 32, 0x8A9136AA),
        (b"\xff" * 32, 0x62A8AB43),
        (bytes(range(32)), 0x46DD794E),
        (bytes(reversed(range(32))), 0x113FDB5C),
    ],
)
def test_known_vectors(checksum, data, expected):
    assert checksum(data) == expected


# Around each length at which the pure one folds once more, and past its longest piece.
FOLDS = [length + more for length in (36, 68, 132, 260, 1028, 8196, 16388, 32776) for more in (-1, 0, 1, 5)]


@pytest.mark.parametrize("length", FOLDS)
def test_folding_is_the_table(length):
    data = bytes((index * 7 + (index >> 8)) & 255 for index in range(length))
    expected = crc32c_pure._by_table(data, 0xFFFFFFFF) ^ 0xFFFFFFFF
    assert crc32c_pure.crc32c(data) == expected
    assert crc32c.crc32c(data) == expected


# Invariant: a checksum in pieces is the checksum of the whole, in either implementation.
@given(st.lists(st.binary(max_size=200), max_size=5))
def test_pieces(pieces):
    whole = crc32c_pure.crc32c(b"".join(pieces))
    for checksum in (crc32c.crc32c, crc32c_pure.crc32c):
        value = 0
        for piece in pieces:
            value = checksum(piece, value)
        assert value == whole


TABLES_PROGRAM = """
#define KIEL_CRC_TABLES
#include "crc32c.h"

uint32_t checksum(const uint8_t *data, int size, int split) {
    kiel_crc32c_init();
    return kiel_crc32c(kiel_crc32c(0, data, split), data + split, size - split);
}
"""


@pytest.mark.skipif(chosen.implementation != "compiled" or os.name != "posix", reason="needs a C compiler")
def test_lookup_tables_for_musl_on_arm(tmpdir):
    source, library = tmpdir.join("tables.c"), str(tmpdir.join("tables.so"))
    source.write(TABLES_PROGRAM)
    include = os.path.join(ROOT, "kiel", "protocol", "records")
    subprocess.check_call(["cc", "-shared", "-fPIC", "-I", include, str(source), "-o", library])
    checksum = ctypes.CDLL(library).checksum
    checksum.restype = ctypes.c_uint32
    for length in list(range(40)) + [100000]:
        data = os.urandom(length)
        assert checksum(data, length, length // 3) == crc32c_pure.crc32c(data)


def without_extension(monkeypatch):
    """Return the names that the module defines where kiel's own checksum is not compiled."""
    monkeypatch.setattr(chosen, "hardware_crc32c", None)
    return runpy.run_path(os.path.splitext(crc32c.__file__)[0] + ".py")


@pytest.mark.parametrize("kind", [bytes, bytearray, memoryview])
def test_library_replaces_the_extension(monkeypatch, kind):
    checksum = without_extension(monkeypatch)["crc32c"]
    assert checksum is not crc32c_pure.crc32c
    assert checksum(kind(b"6789"), checksum(kind(b"12345"))) == 0xE3069283


def test_python_replaces_a_library_without_its_extension(monkeypatch, recwarn):
    for name in "google_crc32c", "google_crc32c.cext":
        monkeypatch.delitem(sys.modules, name, raising=False)
    monkeypatch.setitem(sys.modules, "google_crc32c._crc32c", None)
    assert without_extension(monkeypatch)["crc32c"] is crc32c_pure.crc32c
    assert not recwarn.list
