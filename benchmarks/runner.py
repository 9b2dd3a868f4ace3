"""Runs scenarios: each measurement in a process of its own, the clients in turn, round after round."""
import asyncio
import contextlib
import json
import os
import subprocess
import sys
import traceback
from concurrent import futures

from benchmarks import benchmark_broker, data, live_producer
from benchmarks.scenarios import CLIENTS, CLUSTER_2000, JOB, KIEL, NEEDS_WARM_BROKER, PURE, THREE
from tests.support import admin

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
# A measurement that takes longer is stopped, and has no result.
LIMIT_SECONDS, SUITE_LIMIT_SECONDS = 60, 1800
SMOKE_SECONDS, SMOKE_RECORDS = 0.05, 30000
# The JIT compilers of three new brokers compete with the clients for about five minutes of load, and delay all records.
# Three clients therefore run in turn first, each this many times for this long.
CLUSTER_WARM_UP_ROUNDS, CLUSTER_WARM_UP_SECONDS = 3, 40
# Room for batches of 10,000 records. With indexes of the usual 10 MiB a thousand partitions take minutes to fill.
CONFIG = {"max.message.bytes": 10 * 1024 * 1024, "segment.index.bytes": 64 * 1024}


class Runner:
    """Measures against a BenchmarkBroker, each time for `seconds`. `most` bounds the records of a topic.

    `zookeeper` is the address of a ZooKeeper server, if a scenario needs one.

    ``results`` is {scenario: {client: [result of each round]}}, and ``suites`` is {name: result or None}. ``failures``
    lists the (scenario, client) without a result; they are not repeated. ``is_broken`` means that kiel raised an error
    in a scenario. A slow machine causes the other failures too: timeouts, and suites that cannot sustain their load.
    """

    def __init__(self, broker, seconds, most=None, smoke=False, zookeeper=None):
        self.results, self.suites, self.failures, self.is_broken = {}, {}, [], False
        self._broker, self._port, self._seconds = broker, broker.ports["plain"], seconds
        self._smoke, self._most = smoke, SMOKE_RECORDS if smoke else most
        self._brokers = "127.0.0.1:%d" % self._port
        self._zookeeper = zookeeper
        self._there = set(admin.topics_of(self._port))
        self._cluster = None

    @contextlib.contextmanager
    def cluster(self):
        """Provide the three warm brokers that the replicated scenarios require."""
        with benchmark_broker.start_cluster(CLUSTER_2000.data.partitions) as self._cluster:
            if not self._smoke:
                job = dict(self._job(CLUSTER_2000), seconds=CLUSTER_WARM_UP_SECONDS)
                with _live_traffic(job):
                    for client in THREE * CLUSTER_WARM_UP_ROUNDS:
                        self._measure(CLUSTER_2000, client, job)
            yield

    def run(self, scenario, wanted, number):
        """Run round `number` of a scenario with those of its clients that are `wanted`."""
        clients = scenario.clients + (() if number else scenario.once)
        clients = [each for each in clients if each in wanted and (scenario.name, each) not in self.failures]
        if not clients:
            return
        if self._broker.log_directory is None and ("link" in scenario.job or scenario.data.is_preloaded):
            print("%s is skipped: it cannot run with --port" % scenario.name, file=sys.stderr)
            return
        self.results.setdefault(scenario.name, {client: [] for client in clients})
        try:
            job = self._job(scenario)
        except Exception:  # The other scenarios can still run.
            traceback.print_exc()
            self.failures += [(scenario.name, client) for client in clients]
            return
        with _live_traffic(job):
            self._take_turns(scenario, clients, job, number)

    def _take_turns(self, scenario, clients, job, number):
        if not number and scenario.name in NEEDS_WARM_BROKER and not self._smoke:
            self._measure(scenario, clients[0], job)
        clients = clients[number % len(clients):] + clients[:number % len(clients)]
        # Idle consumers do not compete for the CPU, so they can run concurrently.
        with futures.ThreadPoolExecutor(len(clients) if job["work"] == "quiet" else 1) as pool:
            for client, result in zip(clients, pool.map(lambda each: self._measure(scenario, each, job), clients)):
                if result is not None:
                    self.results[scenario.name][client].append(result)

    def run_suite(self, name):
        arguments = ["benchmarks.suites", name, str(self._port)] + (["--smoke"] if self._smoke else [])
        try:
            self.suites[name] = _run_module(arguments, {}, SUITE_LIMIT_SECONDS)
        except (subprocess.SubprocessError, ValueError) as error:
            print(error, file=sys.stderr)
            self.suites[name] = None
            self.failures.append((name, KIEL))

    def _job(self, scenario):
        shape = scenario.data
        if self._most:
            shape = shape._replace(total=min(shape.total, self._most))
        job = {**JOB, "seconds": self._seconds, **scenario.job}
        if self._smoke:
            job.update(seconds=SMOKE_SECONDS, warm_up=0)
        if job["replicated"]:
            brokers, topics = self._cluster, [benchmark_broker.REPLICATED_TOPIC]
        else:
            brokers, topics = "127.0.0.1:%d" % self._broker.ports[job["link"]], self._topics(shape)
        return dict(
            job, brokers=brokers, topics=topics,
            ca_file=self._broker.ca_file if job["link"] == "tls" else None, partitions=shape.partitions,
            total=shape.records or sys.maxsize, zookeeper=self._zookeeper,
        )  # fmt: skip

    def _topics(self, shape):
        """The names of the topics that hold such data; what isn't there yet is made."""
        name = "-".join(str(each) for each in ("bench",) + tuple(shape))
        names = ["%s-%d" % (name, number) for number in range(shape.topics)]
        missing = [name for name in names if name not in self._there]
        try:
            for name in missing:
                if shape.is_preloaded:
                    data.preload(self._broker.log_directory, name, shape)
                admin.create_topic(self._port, name, shape.partitions, 1, {} if shape.is_preloaded else CONFIG)
                self._there.add(name)
            for name in missing:
                admin.wait_for_partitions([self._port], name, shape.partitions)
            if missing and shape.total:
                asyncio.run(data.fill(self._brokers, missing, shape))
        except BaseException:
            # Nobody shall take one for whole that isn't.
            for name in self._there.intersection(missing):
                self._there.remove(name)
                admin.delete_topic(self._port, name)
            raise
        return names

    def _measure(self, scenario, name, job):
        """Return the result of one process, or record its failure and return None."""
        client = CLIENTS[name]
        arguments = ["benchmarks.measure", json.dumps(dict(job, **client.job))]
        try:
            return _run_module(arguments, client.environment, LIMIT_SECONDS)
        except (subprocess.SubprocessError, ValueError) as error:
            print(error, file=sys.stderr)
            self.failures.append((scenario.name, name))
            if name in (KIEL, PURE) and not isinstance(error, subprocess.TimeoutExpired):
                self.is_broken = True
            return None


def _live_traffic(job):
    """Return a context manager that runs the job's live producer, if it has one."""
    if not job["live_rate"]:
        return contextlib.nullcontext()
    return live_producer.running(job["brokers"], job["topics"][0], job["live_rate"])


def _run_module(arguments, variables, seconds):
    """Return the JSON on the last line of a module's output."""
    command, environment = [sys.executable, "-m"] + arguments, dict(os.environ, PYTHONPATH=ROOT, **variables)
    # What was imported once is compiled, as it is for users.
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    out = subprocess.check_output(command, cwd=ROOT, env=environment, timeout=seconds)
    return json.loads(out.strip().rpartition(b"\n")[2])
