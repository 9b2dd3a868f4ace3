"""Test processes do not share ports, and the last one removes the lock file."""

import os
import subprocess
import sys

from tests.support import cache

PROGRAM = """
import sys
from tests.support import port_locks
for line in iter(sys.stdin.readline, ""):
    print(port_locks.reserve(int(line)))
"""


def start(directory):
    environment = dict(os.environ, TMPDIR=str(directory))
    command = [sys.executable, "-u", "-c", PROGRAM]
    pipe = subprocess.PIPE
    return subprocess.Popen(command, stdin=pipe, stdout=pipe, cwd=cache.ROOT, env=environment, close_fds=True)


def reserve(process, port):
    process.stdin.write(b"%d\n" % port)
    process.stdin.flush()
    return process.stdout.readline().strip() == b"True"


def test_reservations_outlive_other_processes_and_the_last_one_removes_the_file(tmpdir):
    first, second = start(tmpdir), start(tmpdir)
    assert reserve(first, 20001) and reserve(second, 20002)
    first.communicate()
    third = start(tmpdir)
    assert reserve(third, 20001) and not reserve(third, 20002)
    second.communicate()
    assert len(tmpdir.listdir()) == 1
    third.communicate()
    assert tmpdir.listdir() == []
