"""The tag that stores a consumer group's start in its commit metadata."""

import base64
import zlib

import pytest

from kiel.coordination.starts import group_start
from kiel.coordination.starts.group_start import GroupStart

START = GroupStart(1700000000000, 12, False)
PROCESS_METADATA = "kiel1:" + base64.b64encode(zlib.compress(b"\x05\x01\x00\x00")).decode("ascii")


def test_tag_follows_the_default_metadata():
    assert group_start.write("committed by web1", START) == "committed by web1 kiel-start=1700000000000,12,0"


@pytest.mark.parametrize("start", [START, GroupStart(1, 0, True)])
@pytest.mark.parametrize("metadata", ["committed by " + chr(233), PROCESS_METADATA])
def test_tag_is_read_back(metadata, start):
    assert group_start.read(metadata) is None
    assert group_start.read(group_start.write(metadata, start)) == start


@pytest.mark.parametrize(
    "metadata",
    [None, "", "kiel1:A", "kiel1:" + chr(233), "x kiel-start=-1,2,0", "x kiel-start=%d,2,0" % 2**63],
)
def test_invalid_metadata_has_no_start(metadata):
    assert group_start.read(metadata) is None
