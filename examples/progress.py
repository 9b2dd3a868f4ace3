"""Reports producer and consumer progress: bars on a terminal, periodic lines otherwise."""

import collections
import sys
import time

try:
    from tqdm import tqdm
except ImportError:
    tqdm = None

LINES = 5


class Progress:
    """:param total: how many records there are
    :param members: the names of those that consume them
    """

    def __init__(self, total, members):
        self.total = total
        self.produced = 0
        self.consumed_by = collections.OrderedDict((name, 0) for name in members)
        self._started = self._produced_at = self._consumed_at = None
        self._bars = {}

    @property
    def consumed(self):
        return sum(self.consumed_by.values())

    @property
    def lead(self):
        """How many more are produced than consumed."""
        return self.produced - self.consumed

    @property
    def all_are_produced(self):
        return self.produced >= self.total

    @property
    def all_are_consumed(self):
        return self.consumed >= self.total

    @property
    def idle_seconds(self):
        """How long it is since anything was produced or consumed."""
        return time.time() - max(self._produced_at, self._consumed_at)

    def start(self):
        self._started = self._produced_at = self._consumed_at = time.time()
        if tqdm is not None and sys.stderr.isatty():
            for position, name in enumerate(["produced"] + list(self.consumed_by)):
                self._bars[name] = tqdm(total=self.total, desc=name, unit=" flights", position=position, leave=False)

    def stop(self):
        for bar in self._bars.values():
            bar.close()

    def say(self, text):
        """Print a line, above the bars if there are any."""
        if self._bars:
            tqdm.write(text)
        else:
            print(text)
            sys.stdout.flush()

    def add_produced(self, count):
        self.produced += count
        self._produced_at = time.time()
        if self._bars:
            self._bars["produced"].update(count)

    def add_consumed(self, member, count):
        if not count:
            return
        before = self.consumed
        self.consumed_by[member] += count
        self._consumed_at = time.time()
        if self._bars:
            self._bars[member].update(count)
        elif before * LINES // self.total < self.consumed * LINES // self.total:
            self.say("{:,} of {:,} flights consumed".format(self.consumed, self.total))

    def rates(self):
        """[("produced" or "consumed", how many records, in how many seconds, how many a second)]"""
        return [
            (what, count, last - self._started, count / (last - self._started) if count else 0)
            for what, count, last in (
                ("produced", self.produced, self._produced_at),
                ("consumed", self.consumed, self._consumed_at),
            )
        ]
