"""The event-loop lag benchmark runs against a real Kafka."""
import os
import subprocess
import sys

import pytest

from tests.support import flights
from tests.support.embedded import ROOT

BENCHMARK = os.path.join(ROOT, "benchmarks", "loop.py")


@pytest.fixture
def environment():
    return flights.environment()


def run(environment, *arguments):
    """(exit code, lines on stdout, stderr)"""
    process = subprocess.Popen(
        [sys.executable, BENCHMARK] + list(arguments), env=environment, stdout=subprocess.PIPE,
        stderr=subprocess.PIPE, universal_newlines=True, close_fds=True,
    )  # fmt: skip
    out, err = process.communicate()
    return process.returncode, out.splitlines(), err


@pytest.mark.slow
def test_a_limit_that_cannot_be_kept(kafka, environment):
    kafka.create_topic("ticker-limit", partitions=2)
    arguments = ["--brokers", kafka.bootstrap[0], "--topic", "ticker-limit", "--flights", "3000"]
    code, lines, err = run(environment, *(arguments + ["--limit-ms", "0"]))
    assert (code, err) == (1, "")
    assert [line.split()[0] for line in lines[3:6]] == ["idle", "producing", "consuming"]
    assert lines[-1] == "event-loop lag exceeded 0 ms"
