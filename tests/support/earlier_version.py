"""An earlier version of kiel, for tests in which old and new members share a group."""

import sys

import pytest

from tests.support import cache, process

FORMAT_2 = "7f657d3"
FORMAT_5 = "1454756a"
# One commit for each of the formats 2 to 5
COMMITS = FORMAT_2, "92f1678", "7a6a3ee", FORMAT_5
FORMAT_6 = "b6c3f02d"
RELEASE_0_11 = "e8ab4bac"
RELEASE_0_13 = "c2594ab4"
RELEASE_0_14 = "d7b59cf2"
RELEASE_0_19 = "4a24e594"
PREVIOUS_RELEASE = RELEASE_0_19
WITHOUT_CLUSTER_ID = RELEASE_0_13
WITHOUT_ASSIGNMENT_TAG = RELEASE_0_13
WITHOUT_SUBSCRIBE = "fbe42f62"
# A version whose commit metadata lacks the group's start
WITHOUT_GROUP_START = FORMAT_5


def export(directory, commit):
    """Write the commit's package and test programs to `directory`, and return the directory."""
    paths = ["kiel", "tests/__init__.py", "tests/support"]
    try:
        archive = process.run(["git", "archive", commit] + paths, cwd=cache.ROOT)
    except (process.ProcessError, OSError) as error:
        pytest.skip("commit %s is not in this clone: %s" % (commit, error))
    process.run(["tar", "x"], archive, cwd=directory)
    print_path = "import kiel, os; print(os.path.abspath(kiel.__file__))"
    assert directory.encode() in process.run([sys.executable, "-c", print_path], cwd=directory)
    return directory
