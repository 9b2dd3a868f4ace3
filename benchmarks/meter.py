"""What a measurement counts: records, and the time and the processor's time that they take."""
import itertools
import time

# A member of a group has settled by then.
SETTLING_SECONDS = 4
# How many values are produced between two looks at the clock.
CHUNK = 100
# Enough to connect, and to use every kind of request once
WARM_UP_ROUNDS = 5
# A consumer's warm-up ends early when it has read this fraction of the topic.
WARM_UP_FRACTION = 0.2


class Meter:
    """Times one run of at least `seconds`. The topic holds `total` records.

    A consumer's first batch and the following `warm_up` seconds are not counted.

    Who consumes calls ``add`` for each batch. Who produces takes ``values`` and calls ``stop`` when all is
    acknowledged; ``latencies`` are the seconds of those records that were waited for one by one.
    """

    def __init__(self, total, seconds, value=None, warm_up=0):
        self.records, self.latencies, self.first_at = 0, [], None
        self.took = self.cpu_took = 0
        self._quiet_since = None
        self._total, self._seconds, self._value, self._warm_up = total, seconds, value, warm_up

    def passes(self):
        """Yield until the run is long enough. Each time, the caller reads the topic from its start with a new client.

        Only a consumer that reaches the end of the topic early needs more than one pass.
        """
        while self.took < self._seconds:
            self._read, self._is_warm = 0, False
            before = self.took
            yield
            if self.took == before:
                raise ValueError("the warm-up read the whole topic: use more records")

    def add(self, count):
        """Count a batch: whether another one is wanted."""
        now = time.perf_counter()
        if not count:
            return True
        if self.first_at is None:
            self.first_at = now
        if not self._read:
            self._warm_at = now + self._warm_up
        self._read += count
        if not self._is_warm:
            self._is_warm = now >= self._warm_at or self._read >= WARM_UP_FRACTION * self._total
            self._start()
            return self._read < self._total
        self.records += count
        if self._read < self._total and self.took + now - self._began < self._seconds:
            return True
        self.stop()
        return False

    def add_live(self, orders):
        """Like ``add``, for the values of benchmarks/live_producer.py. It also records their latencies."""
        if self._is_warm:
            now = time.monotonic()
            for order in orders:
                self.latencies.append(now - order["sent_at"])
        return self.add(len(orders))

    def chunks(self):
        """Lists of values to produce, while there is time."""
        self._start()
        chunk = [self._value] * CHUNK
        end = self._began + self._seconds
        while time.perf_counter() < end:
            yield chunk
            self.records += CHUNK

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
        self._began, self._cpu_began = time.perf_counter(), time.process_time()

    def stop(self):
        self.took += time.perf_counter() - self._began
        self.cpu_took += time.process_time() - self._cpu_began

    def result(self):
        """Return the run's duration, throughput and CPU time. An idle consumer has CPU time per second instead."""
        if self._quiet_since is not None:
            return {"seconds": self.took, "quiet_ms": 1e3 * self.cpu_took / self.took}
        result = {"seconds": self.took, "rate": self.records / self.took, "cpu_us": 1e6 * self.cpu_took / self.records}
        if self.latencies:
            latencies = sorted(self.latencies)
            result["latency_ms"] = 1000 * latencies[len(latencies) // 2]
            result["latency_p99_ms"] = 1000 * latencies[len(latencies) * 99 // 100]
        return result
