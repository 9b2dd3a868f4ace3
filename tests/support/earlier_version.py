"""An earlier version of kiel, for tests in which old and new members share a group."""

import sys

import pytest

from tests.support import cache, process

COMMITS = "7f657d3", "92f1678", "7a6a3ee", "1454756a"
FORMAT_2, FORMAT_3, FORMAT_4, FORMAT_5 = COMMITS
FORMAT_6 = "b6c3f02d"
FORMAT_7 = "e8ab4bac"
RELEASE_0_12 = "90f741d5"
WITHOUT_CLUSTER_ID = "c2594ab4"
WITHOUT_ASSIGNMENT_TAG = "c2594ab4"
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
