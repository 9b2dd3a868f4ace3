"""Runs a pool of processor.py workers, for tests that kill and replace them."""

import asyncio
import os
import random
import subprocess
import sys
import time

import kiel
from tests.support import commands
from tests.support.waiting import block_until

RECORDS = 15000
KEYS = 4999
MEMBERS = 3
PARTITIONS = 6


class ProcessorPool:
    """Worker processes that can be killed and replaced. All of them append the values they handle to one file.

    With `ids`, each worker uses one of them as its transactional id. A replacement reuses the killed worker's id.
    """

    def __init__(self, directory, *arguments, ids=()):
        self._directory = str(directory)
        self._path = os.path.join(str(directory), "handled.txt")
        self._log_path = os.path.join(str(directory), "members.log")
        self._command = [sys.executable, "-m", "tests.support.processor", *arguments, self._path]
        self.running = []
        self._free_ids = list(ids)
        self._ids = {}
        open(self._path, "a").close()

    def start_member(self):
        id_argument = [self._free_ids.pop(0)] if self._free_ids else []
        with open(self._log_path, "ab") as log:
            self.running.append(
                subprocess.Popen(
                    self._command + id_argument, stdout=log, stderr=log, env=commands.environment(self._directory)
                )
            )
        self._ids[self.running[-1]] = id_argument

    def kill(self, rng):
        killed = self.running.pop(rng.randrange(len(self.running)))
        killed.kill()
        killed.wait()
        self._free_ids += self._ids[killed]

    def stop(self):
        """Send SIGTERM, so that the workers close their consumers, and wait until they exit. None is left running."""
        for each in self.running:
            each.terminate()
        try:
            for each in self.must_exit():
                each.wait(30)
        except subprocess.TimeoutExpired as error:
            raise AssertionError("a worker did not exit after SIGTERM: " + self.describe()) from error
        finally:
            for each in self.running:
                each.kill()
                each.wait()

    def must_exit(self):
        """Return the workers whose graceful shutdown is under test."""
        return self.running

    def handled(self):
        """Return all handled values, in the order in which they were handled."""
        with open(self._path) as lines:
            return [int(line) for line in lines]

    def describe(self):
        """Return the workers' progress, exit statuses and latest output, for a failure message."""
        with open(self._log_path) as log:
            output = log.read()[-4000:]
        statuses = [each.poll() for each in self.running]
        return "%d distinct records handled; exit statuses %s\n%s" % (len(set(self.handled())), statuses, output)


async def produce_keyed_records(brokers, topic, count=RECORDS):
    async with kiel.Producer(brokers) as producer:
        await producer.produce_many(topic, range(count), key=lambda value: str(value % KEYS))


async def remaining_records(brokers, group, topic, count=RECORDS):
    """Return the group's total lag on the topic and its retry topics."""
    async with kiel.Admin(brokers) as admin:
        if topic not in await admin.committed(group):
            return count
        lags = await admin.lag(group)
    return sum(each.end if each.lag is None else each.lag for by_id in lags.values() for each in by_id.values())


def kill_until_done(members, brokers, name, seed, count=RECORDS, kills=3):
    """Process the topic `name`, and replace a member at `kills` seeded points of progress.

    Returns how many handled records were beyond the committed offsets at the kills, and the duration in seconds.
    """
    rng = random.Random(seed)
    started_at = time.monotonic()
    uncommitted = 0

    try:
        for _ in range(MEMBERS):
            members.start_member()
        for number in range(kills):
            progress = 0.6 * count * (number + rng.uniform(0.5, 1)) / kills
            block_until(lambda: len(members.handled()) >= progress, 300, interval=0.2, describe=members.describe)
            committed = count - asyncio.run(remaining_records(brokers, name, name, count))
            members.kill(rng)
            uncommitted += max(0, len(set(members.handled())) - committed)
            members.start_member()
        block_until(
            lambda: not asyncio.run(remaining_records(brokers, name, name, count)),
            300,
            interval=0.2,
            describe=members.describe,
        )
    finally:
        members.stop()
    return uncommitted, time.monotonic() - started_at


def out_of_order_values(values):
    """Return the values that directly follow a newer value with the same key."""
    last = {}
    found = []
    for value in values:
        if value < last.get(value % KEYS, 0):
            found.append(value)
        last[value % KEYS] = value
    return found
