"""Which library compresses lz4 blocks."""

import sys

import cramjam
import pytest

from kiel import compression
from kiel.compression import lz4_blocks
from kiel.log_once import LogOnce


@pytest.fixture(autouse=True)
def no_library_chosen(monkeypatch):
    monkeypatch.setattr(lz4_blocks, "_library", None)
    monkeypatch.setattr(lz4_blocks, "log_once", LogOnce(lz4_blocks.log_once._logger))


@pytest.mark.parametrize("version, expected", [("2.15.0", lz4_blocks.CramjamBlocks), ("2.11.0", lz4_blocks.Lz4Blocks)])
def test_lz4_package_replaces_only_an_old_cramjam(monkeypatch, version, expected):
    pytest.importorskip("lz4")
    monkeypatch.setattr(cramjam, "__version__", version)
    assert type(lz4_blocks.library()) is expected


def test_old_cramjam_reports_an_ignored_level_once(monkeypatch, logbook):
    monkeypatch.setattr(cramjam, "__version__", "2.11.0")
    monkeypatch.setitem(sys.modules, "lz4.block", None)
    compression.compress(compression.LZ4, b"plain")
    assert logbook.lines() == []
    for _ in range(2):
        packed = compression.compress(compression.LZ4, b"plain" * 100, 9)
        assert compression.decompress(compression.LZ4, packed, 500) == b"plain" * 100
    assert len(logbook.expect("ignores lz4's compression_level")) == 1
