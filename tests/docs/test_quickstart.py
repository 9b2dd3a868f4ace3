"""Checks the first programs of the README, the landing page and the quickstart, and the published benchmark figures."""

import asyncio
import contextlib
import os
import re
import signal
import subprocess
import sys

import pytest

from benchmarks import report
from kiel import Admin
from tests.docs import blocks
from tests.support import process
from tests.support.embedded import embedded_cluster
from tests.support.waiting import until

pytestmark = pytest.mark.slow

ORDERS = ["{'number': 0}", "{'number': 1}", "{'number': 2}"]


def run(program, code):
    program.write(code)
    output = subprocess.check_output([sys.executable, str(program)], stderr=subprocess.STDOUT, timeout=60)
    return sorted(output.decode().splitlines())


async def partitions_with_orders(brokers):
    async with Admin(brokers) as admin:
        offsets = (await admin.list_offsets("orders"))["orders"]
    return [partition for partition, (_, end) in offsets.items() if end]


@pytest.mark.sample
@pytest.mark.embedded
def test_first_program_of_the_readme_prints_its_order(tmpdir):
    assert run(tmpdir.join("program.py"), blocks.python("README.md")[0]) == ["[{'item': 'book'}]"]


def test_readme_and_quickstart_recommend_the_same_consumer():
    (advice,) = re.findall(r"(?m)^Use GroupedConsumer .*", blocks.page("docs/quickstart.rst"))
    assert advice in blocks.page("README.md").replace("`", "")


@pytest.mark.embedded
def test_first_program_prints_all_orders(tmpdir):
    assert run(tmpdir.join("program.py"), blocks.python("docs/index.rst")[0]) == ORDERS


@pytest.mark.embedded
def test_quickstart_program_prints_only_new_orders_until_ctrl_c():
    async def run_until_ctrl_c(cluster, total):
        code = blocks.python("docs/quickstart.rst")[0].replace("localhost:9092", cluster.brokers[0])
        with contextlib.closing(process.Server("quickstart-")) as program:
            program.start([sys.executable, "-u", "-c", code])
            await until(lambda: len(cluster.values("orders")) == total)
            await cluster.caught_up("billing", "orders")
            assert program.stop(signal.SIGINT) == 0
            return sorted(process.without_stall_warnings(program.log()).splitlines())

    with embedded_cluster() as cluster:
        cluster.create_topic("orders", partitions=3)
        for total in 3, 6:
            assert asyncio.run(run_until_ctrl_c(cluster, total)) == ORDERS
        assert len(asyncio.run(partitions_with_orders(cluster.brokers))) > 1


def test_published_figures_match_the_saved_results(tmpdir):
    readme = tmpdir.join("README.md")
    readme.write_text(blocks.page("README.md"), "utf-8")
    report.publish(os.path.join(os.path.dirname(report.__file__), "results.json"), str(tmpdir), str(readme))
    assert readme.read_text("utf-8") == blocks.page("README.md")
    assert tmpdir.join("measured.inc").read_text("utf-8") == blocks.page("docs/measured.inc")
