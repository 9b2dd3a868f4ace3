"""Installs each kind of distribution in a fresh virtual environment and runs the introductory programs."""

import asyncio
import contextlib
import os
import re
import subprocess
import sys

import pytest

from tests.docs import blocks
from tests.docs.processing_service import SERVICE
from tests.docs.web_application import WebApplication
from tests.support import needs
from tests.support.waiting import until

ROUND_TRIP = """
from tornado import gen, ioloop

import kiel
from kiel.testing import EmbeddedCluster, EmbeddedZooKeeper

@gen.coroutine
def main(brokers, zk_hosts):
    producer = kiel.Producer(brokers)
    consumer = kiel.GroupedConsumer(brokers, "billing", zk_hosts, topics=["orders"])
    yield [producer.connect(), consumer.connect()]

    for number in range(3):
        yield producer.produce("orders", {"number": number})
        orders = yield consumer.consume("orders", timeout_ms=30000)
        for order in orders:
            print(order)
        consumer.acknowledge("orders")

    yield [producer.close(), consumer.close()]

with EmbeddedCluster() as cluster, EmbeddedZooKeeper() as zookeeper:
    cluster.create_topic("orders")
    ioloop.IOLoop.current().run_sync(lambda: main(cluster.brokers, zookeeper.hosts))
"""
PRINT_IMPLEMENTATION = "from kiel.protocol.records import chosen; print(chosen.implementation)"
URL = "https://example.com/kiel"

pytestmark = [pytest.mark.release, pytest.mark.embedded, pytest.mark.timeout(900)]


def call(*command, **environment):
    """Run a command that cannot import kiel from the checkout, and return its output."""
    base_environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "KIEL_", "MAKE"))
    }
    base_environment["CFLAGS"] = "-O0"  # compiles in a fraction of the time
    base_environment["PIP_COMPILE"] = "false"
    try:
        return subprocess.check_output(
            [str(each) for each in command],
            env=dict(base_environment, **environment),
            stderr=subprocess.STDOUT,
            text=True,
            cwd="/",
        )
    except subprocess.CalledProcessError as error:
        raise AssertionError("%s: %s" % (" ".join(map(str, command)), error.output))


@pytest.fixture(scope="module")
def clone(tmp_path_factory):
    """A fresh clone in which ``make dist`` has built the distributions."""
    if not os.path.exists(os.path.join(blocks.ROOT, ".git")):
        needs.missing("the source tree is not a git clone")
    path = tmp_path_factory.mktemp("clone") / "kiel"
    call("git", "clone", "--quiet", blocks.ROOT, path)
    call("make", "-C", path, "dist", "PYTHON=" + sys.executable, "KIEL_URL=" + URL)
    return path


def test_sdist_metadata_has_only_absolute_links(clone):
    (sdist,) = (clone / "dist").glob("*.tar.gz")
    metadata = call("tar", "xzOf", sdist, "--wildcards", "*/PKG-INFO", "--exclude", "*.egg-info")
    assert "Changes, %s/CHANGELOG.md" % URL in metadata
    links = re.findall(r"\]\(([^)]+)\)", metadata)
    assert URL + "/docs/performance.rst" in links and [link for link in links if not link.startswith("https://")] == []


def test_no_pure_wheel_is_built(clone):
    """pip would prefer it to the sdist, and not compile the extensions."""
    assert list((clone / "dist").glob("*-any.whl")) == []


async def check_processing_service(python, cluster):
    """Run a process() service. smoke_test.py runs the README's GroupedConsumer application."""
    with contextlib.closing(WebApplication(SERVICE, cluster.brokers[0], [python, "-I"])) as application:
        await until(lambda: application.fetch_json("/health/alive"), describe=application.log)
        assert await application.fetch_json("/orders", "item=book") == {"item": "book"}
        await cluster.caught_up("billing", "orders", timeout_ms=120000)
        assert application.stop() == 0
        assert "billed: {'item': 'book'}" in application.log()


@pytest.mark.parametrize("from_git", [False, True], ids=["wheel", "git"])
def test_installed_package_produces_and_consumes(clone, from_git, tmp_path, kiel_cluster):
    call(sys.executable, "-m", "venv", tmp_path / "env")
    python = tmp_path / "env/bin/python"
    program = tmp_path / "program.py"
    packages = clone / "dist"
    program.write_text(ROUND_TRIP)
    (sdist,) = packages.glob("*.tar.gz")
    (wheel,) = packages.glob("*-manylinux*.whl")

    def install(distribution, expected, *options, **environment):
        call(python, "-m", "pip", "install", "--quiet", *options, distribution, **environment)
        lines = sorted(call(python, program).splitlines())
        if expected == "pure":
            assert lines.pop(0).startswith("using the pure Python record codec")
        assert lines == ["{'number': %d}" % number for number in range(3)]
        assert call(python, "-c", PRINT_IMPLEMENTATION).strip() == expected

    # The dependencies must install without a compiler, too.
    install(sdist, "pure", CC="false")
    install("git+file://%s" % clone if from_git else wheel, "compiled", "--force-reinstall", "--no-deps")
    call(python, clone / ".ci/smoke_test.py")
    kiel_cluster.create_topic("orders")
    asyncio.run(check_processing_service(python, kiel_cluster))
