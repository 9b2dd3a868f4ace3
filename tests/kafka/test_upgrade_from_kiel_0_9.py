"""Follows docs/upgrading.rst from the released kiel 0.9.3 on Python 2.7 and Kafka 0.9, forward and back.

The new members run the page's listings. Only the old members run on Python 2.7.
"""

import os
import re
import signal
import sys

import pytest
from tornado import gen, ioloop

import kiel
from tests.docs import blocks
from tests.support import admin, cache, earlier_version, process
from tests.support.old_kafka import OldKafka
from tests.support.waiting import block_until

PAGE = "docs/upgrading.rst"
KRAFT_PAGE = "docs/kraft.rst"
NEW_PYTHON = earlier_version.on_python_3(cache.ROOT)
PARTITIONS = 4
MEMBERS = 2
# New members stop long before they have handled this many records.
# They fit in kiel 0.9's max_bytes, as the page requires.
BACKLOG = 12000

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

# The application's handler, for Python 2.7 and 3.15. It is slow until the test creates the file "hurry".
HANDLER = """
import logging, os
from tornado import gen

logging.basicConfig()
handled = open("handled", "a", 1)

@gen.coroutine
def handle(order):
    if not os.path.exists("hurry"):
        yield gen.sleep(0.005)
    handled.write("%d\\n" % order["number"])
"""

# It finishes its batch at SIGTERM, as the page requires. It consumes only once all members have joined, because
# kiel 0.9's own rebalances can repeat records.
OLD_PROGRAM = (
    """
import signal
from tornado import ioloop
import kiel
from kiel import clients

assert kiel.__version__ == "0.9.3"
signals = []
signal.signal(signal.SIGTERM, lambda number, frame: signals.append(number))

@gen.coroutine
def main():
    consumer = clients.GroupedConsumer(["localhost:9092"], "billing", ["localhost:2181"])
    yield consumer.connect()
    while len(consumer.allocator.mapping) < %d:
        yield gen.sleep(0.05)
    while not signals:
        for order in (yield consumer.consume("orders")):
            yield handle(order)
    yield consumer.close()

ioloop.IOLoop.current().run_sync(main)
"""
    % MEMBERS
)


def replaced(text, pattern, replacement):
    result, count = re.subn(pattern, replacement, text)
    assert count == 1, (pattern, text)
    return result


def new_program(loop):
    """Join the listings of the procedure. `loop` selects one of the two that it offers."""
    constructor, consume, stop = blocks.python(PAGE)[:3]
    if loop == "consume_until_closed":
        (call,) = re.findall(r"``(yield kiel\.consume_until_closed.*?)``", blocks.page(PAGE))
        consume = replaced(consume, r"(?s)while .*", call + "\n")
    return constructor + consume + stop


@pytest.fixture(scope="module")
def kiel_0_9():
    """The command that starts Python 2.7 with the package from PyPI."""
    return earlier_version.on_python_2(earlier_version.python_2_packages("kiel==0.9.3", with_dependencies=False))


class Group:
    """The consumer group "billing", its member processes, and an operator's terminal."""

    def __init__(self, broker, home):
        self._broker = broker
        self._home = home
        self._members = []
        self.sent = 0

    def _localized(self, text):
        text = text.replace("localhost:9092", self._broker.bootstrap[0])
        # The brokers' chroot keeps this test's group apart from others of the same name.
        return text.replace("localhost:2181", self._broker.zookeeper)

    def configure_commands(self):
        _, config = blocks.with_languages(KRAFT_PAGE)[0]
        self._home.join(".config", "kiel.ini").write(self._localized(config), ensure=True)

    def enter(self, command):
        """Run a command, and return its output, including warnings."""
        script = 'kiel() { "$0" -m kiel "$@" 2>&1; }\n' + self._localized(command)
        variables = ["HOME=%s" % self._home, "PYTHONPATH=" + cache.ROOT, "PATH=" + os.environ["PATH"]]
        output = process.run(["env", "-i"] + variables + ["bash", "-ec", script, sys.executable]).decode()
        assert "stall other clients" not in output
        assert "pass --offset-storage" not in output
        return output

    def set_first_offsets(self):
        """kiel 0.9.3 needs an offset for each partition. The page's commands set the last one, without a kiel.ini."""
        options = " -b localhost:9092 --zookeeper localhost:2181 --offset-storage zookeeper --yes"
        self.enter("kiel groups reset billing --offsets orders:0=0,1=0,2=0" + options)
        output = self.enter(blocks.shell(PAGE, "--to beginning"))
        assert re.search(r"billing +orders +3 +- ", output), output

    def copy_offsets(self, command):
        output = self.enter(command.rstrip() + " --yes")
        assert "Copied " in output, output

    def refill_backlog(self):
        numbers = range(self.sent, len(self.handled()) + BACKLOG)

        @gen.coroutine
        def produce():
            producer = kiel.Producer(self._broker.bootstrap)
            yield producer.connect()
            yield [producer.produce("orders", {"number": each}, partition=each % PARTITIONS) for each in numbers]
            yield producer.close()

        loop = ioloop.IOLoop()
        try:
            loop.run_sync(produce)
        finally:
            loop.close()
        self.sent += len(numbers)

    def start(self, python, program, count=MEMBERS):
        """Start members, and return them once each is handling records."""
        self.refill_backlog()
        members = [process.Server("kiel-member-") for _ in range(count)]
        self._members += members
        for member in members:
            open(os.path.join(member.directory, "handled"), "w").close()
            member.start([*python, "-c", HANDLER + self._localized(program)])

        def are_handling():
            assert all(member.running for member in members), self._logs()
            return all(self.handled([member]) for member in members)

        block_until(are_handling, 120, interval=0.1, describe=self._logs)
        return members

    def stop(self, members):
        for member in members:
            os.kill(member.pid, signal.SIGTERM)
        block_until(lambda: not any(member.running for member in members), 120, describe=self._logs)
        for member in members:
            assert member.stop() == 0
            assert [line for line in member.log().splitlines() if "had offsets only in ZooKeeper" not in line] == []
        assert self.count_repeated() == 0

    def stop_with_backlog(self, members):
        self.stop(members)
        assert len(self.handled()) < self.sent

    def drain(self, members):
        """Stop the members once the group has handled every record."""
        for member in members:
            open(os.path.join(member.directory, "hurry"), "w").close()
        block_until(lambda: not self.missing(), 120, interval=0.5, describe=lambda: self.missing()[:10])
        self.stop(members)

    def handled(self, members=None):
        numbers = []
        for member in members or self._members:
            with open(os.path.join(member.directory, "handled")) as lines:
                numbers += [int(line) for line in lines if line.endswith("\n")]
        return numbers

    def missing(self):
        return sorted(set(range(self.sent)).difference(self.handled()))

    def count_repeated(self):
        handled = self.handled()
        return len(handled) - len(set(handled))

    def _logs(self):
        return "\n".join(member.log()[-2000:] for member in self._members)

    def close(self):
        for member in self._members:
            member.close()


@pytest.fixture
def group(zookeeper, tmpdir):
    with OldKafka("0.9.0.1", zookeeper.address, {"num.partitions": PARTITIONS}) as broker:
        block_until(lambda: admin.topics_of(broker.port, "orders").get("orders"))
        group = Group(broker, tmpdir)
        group.set_first_offsets()
        group.configure_commands()
        yield group
        group.close()


@pytest.mark.parametrize("loop", ["own_loop", "consume_until_closed"])
def test_upgrade_and_rollback_handle_each_record_once(group, kiel_0_9, record_property, loop):
    move_to_kafka = blocks.shell(KRAFT_PAGE, "copy-offsets billing\n")
    copy_back = blocks.shell(KRAFT_PAGE, "--to-zookeeper")
    program = new_program(loop)
    group.drain(group.start(kiel_0_9, OLD_PROGRAM))

    # The upgrade, a later deploy of one member, and the rollback
    first, second = group.start(NEW_PYTHON, program)
    group.stop([first])
    group.stop_with_backlog([second] + group.start(NEW_PYTHON, program, count=1))
    group.copy_offsets(copy_back)
    group.drain(group.start(kiel_0_9, OLD_PROGRAM))

    # An upgrade that keeps the offsets in ZooKeeper, their move to Kafka, and the rollback from there
    in_zookeeper = replaced(program, "topics=", 'offset_storage="zookeeper", topics=')
    group.stop_with_backlog(group.start(NEW_PYTHON, in_zookeeper))
    group.copy_offsets(move_to_kafka)
    group.stop_with_backlog(group.start(NEW_PYTHON, program))
    group.copy_offsets(copy_back)
    group.drain(group.start(kiel_0_9, OLD_PROGRAM))

    assert sorted(group.handled()) == list(range(group.sent))
    record_property("figures", "Upgrade from kiel 0.9.3 (%s): %d records, each handled once" % (loop, group.sent))
