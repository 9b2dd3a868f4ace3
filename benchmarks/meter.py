"""What a measurement counts: records, and the time and the processor's time that they take."""
import itertools
import time

# A member of a group has settled by then.
SETTLING_SECONDS = 4
# How many values are produced between two looks at the clock.
CHUNK = 100
# Enough to connect, and to use every kind of request once
WARM_UP_ROUNDS = 5


class Meter:
    """Says when there was enough: after `total` records, or `seconds` after the first of them.

    The first batch isn't counted, nor the share `warm_up` of these seconds or records, whichever ends first.

    Who consumes calls ``add`` for each batch. Who produces takes ``values`` and calls ``stop`` when all is
    acknowledged; ``latencies`` are the seconds of those records that were waited for one by one.
    """

    def __init__(self, total, seconds, value, warm_up):
        self.records, self.latencies, self.first_at = 0, [], None
        self._quiet_since = None
        self._left, self._seconds, self._value, self._warm_up = total, seconds, value, warm_up * seconds
        self._counted = (1 - warm_up) * total

    def add(self, count):
        """Count a batch: whether another one is wanted."""
        now = time.perf_counter()
        if not count:
            return True
        if self.first_at is None:
            self.first_at = now
        is_warming_up = now < self.first_at + self._warm_up and self._left > self._counted
        self._left -= count
        if is_warming_up:
            self._start()
            return self._left > 0
        self.records += count
        if self._left > 0 and now < self.first_at + self._seconds:
            return True
        self.stop()
        return False

    def chunks(self):
        """Lists of values to produce, while there is time."""
        self._start()
        chunk = [self._value] * CHUNK
        end = self._began + self._seconds
        while self._left > 0 and time.perf_counter() < end:
            yield chunk
            self.records += CHUNK
            self._left -= CHUNK

    def values(self):
        """The same, one by one."""
        return itertools.chain.from_iterable(self.chunks())

    def transactions(self, size):
        """Lists of `size` values, each to be produced in a transaction of its own, while there is time."""
        self._start()
        values = [self._value] * size
        end = self._began + self._seconds
        while time.perf_counter() < end:
            yield values
            self.records += size

    def rounds(self, records):
        """Yield the same list while there is time, and then stop. The first rounds warm up and are not counted."""
        for _ in range(WARM_UP_ROUNDS):
            yield records
        self._start()
        end = self._began + self._seconds
        while not self.records or time.perf_counter() < end:
            yield records
            self.records += len(records)
        self.stop()

    def is_quiet(self):
        """Whether to go on waiting for records that don't come: only the processor's time is measured."""
        now = time.perf_counter()
        if self._quiet_since is None:
            self._quiet_since = now + SETTLING_SECONDS
        if now < self._quiet_since:
            self._start()
        elif now >= self._quiet_since + self._seconds:
            self.stop()
            return False
        return True

    def _start(self):
        self.records = 0
        self._began, self._cpu_began = time.perf_counter(), time.process_time()

    def stop(self):
        self.took, self.cpu_took = time.perf_counter() - self._began, time.process_time() - self._cpu_began

    def result(self):
        """Records a second, and microseconds of the processor's time a record; milliseconds a second of who waits."""
        if self._quiet_since is not None:
            return {"quiet_ms": 1e3 * self.cpu_took / self.took}
        if not self.records:
            raise ValueError("all records came at once: there have to be more of them")
        result = {"rate": self.records / self.took, "cpu_us": 1e6 * self.cpu_took / self.records}
        if self.latencies:
            result["latency_ms"] = 1000 * sorted(self.latencies)[len(self.latencies) // 2]
        return result
