"""Eight worker processes on a JobQueue with two partitions."""

import subprocess
import sys

from tests.support.waiting import until

WORKERS = 8
LOCK_SECONDS = 6


class WorkerPool:
    def __init__(self, queue, directory):
        self._queue = queue
        self._log = directory / "finished"
        self.jobs = 0
        self._log.touch()
        self.workers = [self._start() for _ in range(WORKERS)]

    def _start(self):
        queue = self._queue
        arguments = ",".join(queue.brokers), queue.group, queue.topic, str(self._log)
        command = [sys.executable, "-m", "tests.share.share_worker", *arguments]
        worker = queue.cleanup.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE))
        queue.cleanup.callback(worker.kill)
        return worker

    def replace_oldest(self):
        self.workers.pop(0).kill()
        self.workers.append(self._start())

    def finished(self):
        """Return (job, delivery count, worker pid) for each finished job."""
        return [tuple(map(int, line.split())) for line in self._log.read_text().split("\n")[:-1]]

    async def enqueue(self, count, seconds=0.1):
        first = self.jobs
        self.jobs = self.jobs + count
        for partition in range(2):
            await self._queue.put([(job, seconds) for job in range(first + partition, self.jobs, 2)], partition)

    async def until_all_workers_active(self):
        while not {each.pid for each in self.workers} <= {pid for _, _, pid in self.finished()}:
            await self.enqueue(32)
            # The first jobs wait for the workers' interpreters, which all start at the same time.
            await until(lambda: len(self.finished()) >= self.jobs, 150)

    async def finish(self):
        await self._queue.until_lag()
        for worker in self.workers:
            worker.stdin.close()
        await until(lambda: None not in [worker.poll() for worker in self.workers])
        assert [worker.returncode for worker in self.workers] == [0] * WORKERS
        return self.finished()
