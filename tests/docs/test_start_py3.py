"""What a stranger reads first: the first programs, as they are pasted, and the figures of the README."""
import asyncio
import re
import subprocess
import sys

import pytest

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
def test_the_first_program_of_the_readme(tmpdir):
    assert run(tmpdir.join("program.py"), blocks.python("README.md")[0]) == ORDERS


@pytest.mark.embedded
def test_the_first_program_of_the_manual(tmpdir):
    code = blocks.python("docs/quickstart.rst")[0]
    with embedded_cluster() as cluster:
        cluster.create_topic("orders", partitions=3)
        said = run(tmpdir.join("program.py"), code.replace("localhost:9092", cluster.brokers[0]))
        assert len(asyncio.run(partitions_with_orders(cluster.brokers))) > 1
    assert said == ORDERS


def measured(row):
    """The figures of the first row of that name in the tables of docs/performance.rst."""
    found = re.search("^%s +([0-9., ]+)$" % re.escape(row), blocks.page("docs/measured.inc"), re.MULTILINE)
    return [float(figure.replace(",", "")) for figure in found.group(1).split()]


def test_the_figures_of_the_readme_are_those_that_were_measured():
    said = re.sub(r"\s+", " ", blocks.page("README.md"))
    kiel, pure, confluent_kafka, _, aiokafka, _ = measured("raw values, 6 partitions")
    assert "%.1f times the throughput of confluent-kafka" % (kiel / confluent_kafka) in said
    assert "%.1f times that of aiokafka" % (kiel / aiokafka) in said
    assert "%.1f without the extension" % (pure / confluent_kafka) in said
    for row, claim in ("raw values of 1 KiB", "%.1f with 1 KiB"), ("json.loads of each value", "%.1f with `json"):
        assert claim % (measured(row)[0] / measured(row)[2]) in said
    for row, claim in ("sequential produce: p50 ms", "%g ms against %g ms"), ("transactions of 1", "%d against %d"):
        assert claim % (measured(row)[0], measured(row)[2]) in said
    table = blocks.page("docs/measured.inc").split("\nwith a web server  lag p50")[1]
    late = [re.search(r"^%s +\S+ +\S+ +(\S+)" % name, table, re.MULTILINE).group(1) for name in ("kiel", "aiokafka")]
    assert "%s ms with kiel and %s ms with aiokafka" % tuple(late) in said
