"""Checks the first programs of the README and the quickstart, and the published benchmark figures."""

import asyncio
import os
import subprocess
import sys

import pytest

from benchmarks import report
from kiel import Admin
from tests.docs import blocks
from tests.support.embedded import embedded_cluster

ORDERS = ["{'number': 0}", "{'number': 1}", "{'number': 2}"]


def run(program, code):
    program.write(code)
    output = subprocess.check_output([sys.executable, str(program)], stderr=subprocess.STDOUT, timeout=60)
    return sorted(output.decode().splitlines())


async def partitions_with_orders(brokers):
    async with Admin(brokers) as admin:
        offsets = (await admin.list_offsets("orders"))["orders"]
    return [partition for partition, (_, end) in offsets.items() if end]


@pytest.mark.embedded
def test_first_readme_program_prints_all_orders(tmpdir):
    assert run(tmpdir.join("program.py"), blocks.python("README.md")[0]) == ORDERS


@pytest.mark.embedded
def test_quickstart_program_prints_orders_from_several_partitions(tmpdir):
    code = blocks.python("docs/quickstart.rst")[0]
    with embedded_cluster() as cluster:
        cluster.create_topic("orders", partitions=3)
        lines = run(tmpdir.join("program.py"), code.replace("localhost:9092", cluster.brokers[0]))
        assert len(asyncio.run(partitions_with_orders(cluster.brokers))) > 1
    assert lines == ORDERS


def test_published_figures_match_the_saved_results(tmpdir):
    readme = tmpdir.join("README.md")
    readme.write_text(blocks.page("README.md"), "utf-8")
    report.publish(os.path.join(os.path.dirname(report.__file__), "results.json"), str(tmpdir), str(readme))
    assert readme.read_text("utf-8") == blocks.page("README.md")
    assert tmpdir.join("measured.inc").read_text("utf-8") == blocks.page("docs/measured.inc")
