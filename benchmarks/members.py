"""Measures rebalance time for a large ZooKeeper-coordinated consumer group, on a real Kafka broker.

    python -m benchmarks.members                                       50 members, 500 topics, 5,000 partitions
    python -m benchmarks.members --members 10 --topics 50 --allocator steady_allocator

Each member is a GroupedConsumer in its own process (benchmarks/member.py). After they join, the benchmark creates a
topic, adds partitions, adds a member and removes one. For each change it prints the time until all partitions are
consumed again, the number of partitions moved, and the maximum event-loop lag of any member.

For comparison, a plain kazoo client then creates and deletes one znode per partition that the new member caused to
move.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from typing import Any

from kazoo.client import KazooClient

from benchmarks.member import TIMEOUT_SECONDS
from tests.support.kafka import KafkaServers
from tests.support.zookeeper import ZooKeeperServer

# A group is stable when no assignment has changed for this long.
QUIET_SECONDS = 2.0
POLL_SECONDS = 0.1
ROW = "{:<20}{:>10}{:>10}{:>12}"


class Member:
    """A member process, which runs until ``stop()`` is called."""

    def __init__(self, path: str, settings: dict[str, Any]) -> None:
        self.max_lag = None
        command = [sys.executable, "-m", "benchmarks.member", json.dumps(settings)]
        with open(path, "wb") as log:
            self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log)
        self._log = open(path)
        self._partial_line = ""

    def send_command(self, command: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(command.encode() + b"\n")
        self._process.stdin.flush()

    def events(self) -> list[dict[str, Any]]:
        """Return the events that the member has printed since the last call."""
        lines = (self._partial_line + self._log.read()).split("\n")
        self._partial_line = lines.pop()
        return [json.loads(line) for line in lines]

    def stop(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._process.wait()
        self._log.close()


class Group:
    """``members`` lists the running members, and ``owners`` is {partition: the Member that consumes it}."""

    def __init__(self, directory: str, settings: dict[str, Any]) -> None:
        self.members: list[Member] = []
        self.owners: dict[tuple[str, int], Member] = {}
        self._directory = directory
        self._settings = settings
        self._count = 0
        self._joined = 0.0
        self._changed = 0.0

    def add_members(self, count: int = 1) -> None:
        for _ in range(count):
            self._count += 1
            self.members.append(Member(os.path.join(self._directory, str(self._count)), self._settings))

    def remove_member(self) -> None:
        removed = self.members.pop(0)
        removed.stop()
        self.owners = {tp: owner for tp, owner in self.owners.items() if owner is not removed}

    def close(self) -> None:
        while self.members:
            self.remove_member()

    def wait_until_stable(self, began: float, total: int) -> float:
        """Wait until `total` partitions are assigned. Return the seconds since `began` or the last join, if later."""
        while not self._is_fully_assigned(total) or time.time() < max(began, self._changed) + QUIET_SECONDS:
            if time.time() > began + TIMEOUT_SECONDS:
                raise SystemExit("rebalance timed out with %d of %d partitions assigned" % (len(self.owners), total))
            time.sleep(POLL_SECONDS)
            self._read()
        return self._changed - max(began, self._joined)

    def _is_fully_assigned(self, total: int) -> bool:
        return len(self.owners) == total and set(self.owners.values()) == set(self.members)

    def max_lag(self) -> float:
        """Return the maximum event-loop lag of any member since the last call, in seconds."""
        for member in self.members:
            member.max_lag = None
            member.send_command("held")
        while any(member.max_lag is None for member in self.members):
            time.sleep(POLL_SECONDS)
            self._read()
        return max(member.max_lag or 0.0 for member in self.members)

    def _read(self) -> None:
        events = [(event, member) for member in self.members for event in member.events()]
        for event, member in sorted(events, key=lambda each: each[0]["time"]):
            if "held" in event:
                member.max_lag = event["held"]
            elif "joins" in event:
                self._joined = event["time"]
            else:
                self._changed = event["time"]
                for tp in map(tuple, event["gave"]):
                    if self.owners.get(tp) is member:
                        del self.owners[tp]
                self.owners.update((tuple(tp), member) for tp in event["took"])


def kazoo_baseline_seconds(address: str, count: int) -> float:
    """Return the seconds that a kazoo client takes to create and delete `count` znodes."""
    client = KazooClient(address)
    client.start()
    client.ensure_path("/plain")
    began = time.time()
    for method in client.create_async, client.delete_async:
        for result in [method("/plain/%d" % number) for number in range(count)]:
            result.get()
    elapsed = time.time() - began
    client.stop()
    client.close()
    return elapsed


def measure(options: argparse.Namespace, kafka: Any, zookeeper: Any, directory: str) -> None:
    for number in range(options.topics):
        kafka.create_topic("topic-%03d" % number, partitions=options.partitions)
    settings = {"brokers": kafka.bootstrap, "zookeeper": zookeeper.address, "allocator": options.allocator}
    group = Group(directory, settings)
    total = options.topics * options.partitions

    def row(label: str, change: Callable[[], Any], new_partitions: int = 0) -> int:
        nonlocal total
        before = dict(group.owners)
        total = total + new_partitions
        began = time.time()
        change()
        if new_partitions:
            # Timing starts at the metadata refresh, which normally depends on metadata_max_age_ms.
            group.members[0].send_command("look")
            began = time.time()
        seconds = group.wait_until_stable(began, total)
        moved = sum(1 for tp, owner in before.items() if group.owners[tp] is not owner)
        print(ROW.format(label, "%.1f" % seconds, moved, "%.0f" % (1000 * group.max_lag())), flush=True)
        return moved

    print(ROW.format("", "seconds", "moved", "lag (ms)"))
    try:
        row("%d members join" % options.members, lambda: group.add_members(options.members))
        topic = "topic-%03d-new" % (options.topics // 2)
        row("topic created", lambda: kafka.create_topic(topic, partitions=options.partitions), options.partitions)
        row("partitions added", lambda: kafka.create_partitions(topic, 2 * options.partitions), options.partitions)
        moved = row("member joins", group.add_members)
        row("member leaves", group.remove_member)
    finally:
        group.close()
    text = "A plain kazoo client creates and deletes %d znodes in %.1f s."
    print(text % (moved, kazoo_baseline_seconds(zookeeper.address, moved)))


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.members", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--members", type=int, default=50, metavar="N")
    parser.add_argument("--topics", type=int, default=500, metavar="N")
    parser.add_argument("--partitions", type=int, default=10, metavar="N", help="partitions per topic")
    parser.add_argument("--allocator", choices=["naive_allocator", "steady_allocator"], default="naive_allocator")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, KafkaServers() as kafka, ZooKeeperServer() as zookeeper:
        measure(options, kafka, zookeeper, directory)


if __name__ == "__main__":
    main()
