"""Processes that handle records by process() (processor.py), in trials that kill them."""

import asyncio
import os
import random
import subprocess
import sys
import time

import kiel
from tests.support import commands

RECORDS = 15000
KEYS = 4999
MEMBERS = 3
PARTITIONS = 6


class Members:
    """Processes that are killed, and replaced; all write down in one file what they have handled.

    With `ids` each has one of these as its transactional id, and who comes for a killed one has the same.
    """

    def __init__(self, directory, *arguments, ids=()):
        self._directory = str(directory)
        self._path = os.path.join(str(directory), "handled.txt")
        self._line = [sys.executable, "-m", "tests.support.processor", *arguments, self._path]
        self.running = []
        self._free = list(ids)
        self._ids = {}
        open(self._path, "a").close()

    def begin(self):
        own = [self._free.pop(0)] if self._free else []
        with open(os.path.join(self._directory, "members.log"), "ab") as log:
            self.running.append(
                subprocess.Popen(self._line + own, stdout=log, stderr=log, env=commands.environment(self._directory))
            )
        self._ids[self.running[-1]] = own

    def kill(self, chance):
        killed = self.running.pop(chance.randrange(len(self.running)))
        killed.kill()
        killed.wait()
        self._free += self._ids[killed]

    def end(self):
        """Have them close their consumers."""
        for each in self.running:
            each.terminate()
        for each in self.running:
            each.wait(30)

    def handled(self):
        """All that was handled, in order."""
        with open(self._path) as lines:
            return [int(line) for line in lines]


async def fill(brokers, topic, count=RECORDS):
    async with kiel.Producer(brokers) as producer:
        await producer.produce_many(topic, range(count), key=lambda value: str(value % KEYS))


async def left(brokers, group, topic, count=RECORDS):
    """How many records aren't done: in the topic, and in those where records are tried again."""
    async with kiel.Admin(brokers) as admin:
        if topic not in await admin.committed(group):
            return count
        lags = await admin.lag(group)
    return sum(each.end if each.lag is None else each.lag for by_id in lags.values() for each in by_id.values())


def kill_until_done(members, brokers, name, seed, count=RECORDS, kills=3):
    """Process the topic `name`, and replace a member at `kills` seeded points of progress.

    Returns how many handled records were beyond the committed offsets at the kills, and the duration in seconds.
    """
    chance = random.Random(seed)
    began = time.monotonic()
    uncommitted = 0

    def wait_for(condition):
        while not condition():
            assert time.monotonic() < began + 300, "%d of %d records were handled" % (len(members.handled()), count)
            time.sleep(0.2)

    try:
        for _ in range(MEMBERS):
            members.begin()
        for number in range(kills):
            progress = 0.6 * count * (number + chance.uniform(0.5, 1)) / kills
            wait_for(lambda: len(members.handled()) >= progress)
            committed = count - asyncio.run(left(brokers, name, name, count))
            members.kill(chance)
            uncommitted += max(0, len(set(members.handled())) - committed)
            members.begin()
        wait_for(lambda: not asyncio.run(left(brokers, name, name, count)))
    finally:
        members.end()
    return uncommitted, time.monotonic() - began


def overtaken(values):
    """Those that come after a later one of their key."""
    last = {}
    found = []
    for value in values:
        if value < last.get(value % KEYS, 0):
            found.append(value)
        last[value % KEYS] = value
    return found
