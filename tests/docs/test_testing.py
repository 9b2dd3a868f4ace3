"""Runs every Python block of docs/testing.rst."""

import subprocess
import sys
import textwrap

import pytest

from tests.docs import blocks

pytestmark = pytest.mark.slow

FAULT_TEST = """
async def consume(cluster):
    async with kiel.SingleConsumer(cluster.brokers) as consumer:
        while not await consumer.consume("events", start=consumer.BEGINNING):
            pass

def test_faults(kafka):
    cluster = kafka
    cluster.create_topic("events", replication=3)
    cluster.produce("events", 1)
"""


@pytest.mark.embedded
def test_example_tests_of_the_testing_page_pass(tmp_path):
    *tests, faults = blocks.python("docs/testing.rst")
    faults = textwrap.indent(faults.replace("...", "asyncio.run(consume(cluster))"), "    ")
    (tmp_path / "test_application.py").write_text("\n\n".join(["import pytest", *tests, FAULT_TEST + faults]))
    done = subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, capture_output=True, text=True)
    assert "6 passed" in done.stdout and done.returncode == 0, done.stdout + done.stderr
