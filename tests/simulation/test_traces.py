"""A traced run draws the same random numbers whether or not an earlier run has imported OpenTelemetry."""

import subprocess
import sys

import pytest

from tests.simulation.command import ROOT

PROGRAM = """
import random
from kiel import tracing
from tests.simulation import determinism, traces, virtual_loop

for _ in range(2):
    with determinism.deterministic(1, virtual_loop.VirtualLoop(), None, 0), traces.traced(None):
        tracing.context_in([traces.trace_header(1)])
        print(random.random())
"""


def test_first_traced_run_draws_the_same_numbers_as_the_second():
    pytest.importorskip("opentelemetry.sdk")
    first, second = subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=ROOT).split()
    assert first == second
