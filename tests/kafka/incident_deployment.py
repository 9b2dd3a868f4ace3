"""Two instances of incident_service.py behind a load balancer, with their customers and their operator."""

import asyncio
import collections
import dataclasses
import itertools
import json
import shutil
import time

import asyncpg
from tornado import httpclient

import kiel
from tests.kafka import incident_service
from tests.kafka.incident_service import KINDS
from tests.support import commands, earlier_version, process
from tests.support.kafka import free_ports
from tests.support.waiting import until

PARTITIONS = 3
CUSTOMERS = 24
ORDER_SECONDS = 1
PROBE_SECONDS = 10
# The limit of each step. It allows for a busy machine.
STEP_SECONDS = 240


@dataclasses.dataclass
class Order:
    number: int
    item: str
    sent_at: float

    @property
    def customer(self):
        return f"customer-{self.number % CUSTOMERS}"


class Instance:
    def __init__(self):
        self.server = process.Server("kiel-service-")
        (self.port,) = free_ports(1)
        self.requests_in_flight = 0


class Deployment:
    """The topic and the table are called `name`. The service's logs and the commands' output go to `directory`."""

    def __init__(self, name, kafka, zookeeper, database, directory):
        self.name = name
        self.groups = {kind: f"{name}-{kind}" for kind in KINDS}
        self.dead_letter_topics = {kind: f"dlq.{group}.{name}" for kind, group in self.groups.items()}
        self.orders = []
        self.failed_requests = []
        self.failed_probes = collections.Counter()
        self.longest_request = 0
        self._kafka = kafka
        self._zookeeper = zookeeper
        self._database = database
        self._directory = directory
        self._instances = Instance(), Instance()
        self._serving = []
        self._turns = itertools.count()
        self._customer_locks = collections.defaultdict(asyncio.Lock)
        self._requests = []
        self._traffic = []
        self._http = httpclient.AsyncHTTPClient(force_instance=True, max_clients=2 * CUSTOMERS)
        self._admin = kiel.Admin(kafka.bootstrap, api_timeout_ms=STEP_SECONDS * 1000)
        self.pool = None

    async def start(self):
        self.pool = await asyncpg.create_pool(self._database, min_size=1, max_size=2)
        await self.pool.execute(f"CREATE TABLE {self.name} (id serial, kind text, number integer, at timestamptz)")
        await self.pool.execute(f"ALTER TABLE {self.name} ALTER at SET DEFAULT clock_timestamp()")
        await self._admin.connect()
        await self._admin.create_topics(self.name, partitions=PARTITIONS, replication=3)
        await asyncio.gather(*[self._start_instance(instance) for instance in self._instances])
        self._traffic = [asyncio.create_task(self._order_steadily()), asyncio.create_task(self._probe_steadily())]
        await self.catch_up()

    async def stop(self):
        """End the traffic, wait until every group has committed all records, and shut down gracefully."""
        for task in self._traffic:
            task.cancel()
        await asyncio.gather(*self._requests)
        await until(self._lag, STEP_SECONDS, lambda lag: not lag, interval=5)
        await asyncio.gather(*[self._stop_instance(instance) for instance in self._instances])

    async def aclose(self):
        for task in self._traffic + self._requests:
            task.cancel()
        for number, instance in enumerate(self._instances):
            if instance.server.log():
                shutil.copy(instance.server.log_path, self._directory / f"{self.name}-{number}.log")
            instance.server.close()
        self._http.close()
        if self.pool is not None:
            self.pool.terminate()
        await self._admin.close()

    async def deploy(self, *options, roots=(commands.ROOT, commands.ROOT)):
        """Restart one instance at a time, with the kiel package in its entry of `roots`."""
        for instance, root in zip(self._instances, roots):
            await self._stop_instance(instance)
            await self._start_instance(instance, *options, root=root)

    async def _start_instance(self, instance, *options, root=commands.ROOT):
        servers = ["--brokers", *self._kafka.bootstrap, "--zookeeper", self._zookeeper, "--database", self._database]
        program = [*earlier_version.on_python_3(root), "-P", incident_service.__file__]
        instance.server.start([*program, *servers, "--topic", self.name, "--port", str(instance.port), *options])

        async def probe():
            assert instance.server.running, "an instance exited while it started"
            return await self._request(instance, "/health/ready")

        await until(probe, STEP_SECONDS, lambda error: error is None, interval=1)
        self._serving.append(instance)

    async def _stop_instance(self, instance):
        self._serving.remove(instance)
        await until(lambda: not instance.requests_in_flight, STEP_SECONDS)
        assert instance.server.running, "an instance has exited"
        assert await asyncio.to_thread(instance.server.stop) == 0, "an instance failed to shut down"

    def order(self, item="book"):
        """Send an order in the background, and return the request's task."""
        order = Order(len(self.orders), item, time.time())
        self.orders.append(order)
        self._requests.append(asyncio.create_task(self._post(order)))
        return self._requests[-1]

    async def order_many(self, count, item="book"):
        await asyncio.gather(*[self.order(item) for _ in range(count)])

    async def _order_steadily(self):
        while True:
            self.order()
            await asyncio.sleep(ORDER_SECONDS)

    async def _post(self, order):
        body = json.dumps({"number": order.number, "customer": order.customer, "item": order.item})
        # Each customer waits for the previous response, so that a key's records are in the order of their numbers.
        async with self._customer_locks[order.customer]:
            began = time.time()
            instance = self._serving[next(self._turns) % len(self._serving)]
            if error := await self._request(instance, "/orders", method="POST", body=body):
                self.failed_requests.append(f"order {order.number}: {error}")
            self.longest_request = max(self.longest_request, time.time() - began)

    async def _probe_steadily(self):
        """Count the failed probes. Unlike a real load balancer, this one keeps an unready instance in rotation."""
        while True:
            await asyncio.sleep(PROBE_SECONDS)
            for instance, probe in itertools.product(self._instances, ["alive", "ready"]):
                if instance not in self._serving:
                    continue
                # stop() cancels this task, and then waits for the request.
                if error := await asyncio.shield(self._request(instance, "/health/" + probe)):
                    self.failed_probes[probe] += 1
                    self.log(f"/health/{probe} failed: {error}")

    async def _request(self, instance, path, **options):
        """Return the reason if the request fails, and otherwise None."""
        url = f"http://127.0.0.1:{instance.port}{path}"
        limits = dict.fromkeys(["connect_timeout", "request_timeout"], STEP_SECONDS)
        instance.requests_in_flight += 1
        try:
            response = await self._http.fetch(url, raise_error=False, **limits, **options)
        except (OSError, httpclient.HTTPError) as error:
            return repr(error)
        finally:
            instance.requests_in_flight -= 1
        return None if response.code == 200 else f"{response.code} {response.body.decode()}"

    def log(self, text):
        with open(self._directory / f"{self.name}-operator.log", "a") as log:
            print(time.strftime("%X"), text, file=log)

    async def writes(self, after=0):
        """Return {kind: [(order number, time)]} for the rows beyond the first `after`, in the order of writing."""
        query = f"SELECT kind, number, date_part('epoch', at) FROM {self.name} ORDER BY id OFFSET {after}"
        writes = {kind: [] for kind in KINDS}
        for kind, number, at in await self.pool.fetch(query):
            writes[kind].append((number, at))
        return writes

    async def count_writes(self):
        return await self.pool.fetchval(f"SELECT count(*) FROM {self.name}")

    async def missing(self, orders, after=0):
        """Return {kind: the number of these orders that it has not written}, without the kinds that have all."""
        numbers = {order.number for order in orders}
        writes = await self.writes(after)
        missing = {kind: numbers.difference(number for number, _ in writes[kind]) for kind in KINDS}
        return {kind: len(numbers) for kind, numbers in missing.items() if numbers}

    async def catch_up(self, items=("book",), after=0):
        """Send an order for each customer, and wait until every group has written all orders for these items."""
        await self.order_many(CUSTOMERS)
        assert not self.failed_requests, f"{len(self.failed_requests)} requests failed: {self.failed_requests[0]}"
        orders = [order for order in self.orders if order.item in items]
        await until(lambda: self.missing(orders, after), STEP_SECONDS, lambda missing: not missing, interval=2)

    async def command(self, *arguments):
        """Run a command, which must succeed at its first attempt, and return its stdout."""
        line = commands.command_line(self._kafka, *arguments)
        pipes = dict.fromkeys(["stdout", "stderr"], asyncio.subprocess.PIPE)
        began = time.time()
        command = await asyncio.create_subprocess_exec(
            *line,
            stdin=asyncio.subprocess.DEVNULL,
            env=commands.environment(self._directory),
            **pipes,
            **process.OWN_GROUP,
        )
        try:
            stdout, stderr = map(bytes.decode, await command.communicate())
        finally:
            if command.returncode is None:
                command.kill()
        summary = f"kiel {' '.join(arguments)} exited with {command.returncode} after {time.time() - began:.1f} s"
        self.log(f"{summary}\n{stdout[:500]}{stderr}")
        assert command.returncode == 0, f"{summary}: {stderr}"
        return stdout

    async def on_groups(self, subcommand, *options):
        """Run a subcommand of ``kiel groups`` for the four groups at once."""

        def run(kind, group):
            zookeeper = ["--zookeeper", self._zookeeper] if kind.startswith("grouped") else []
            return self.command("groups", subcommand, group, *options, *zookeeper)

        await asyncio.gather(*itertools.starmap(run, self.groups.items()))

    async def dead_letters(self):
        """Return {kind: the order numbers in its dead-letter topic}."""
        topics = await self._admin.list_topics()
        numbers = {kind: [] for kind in KINDS}
        async with kiel.SingleConsumer(self._kafka.bootstrap, api_timeout_ms=STEP_SECONDS * 1000) as reader:
            for kind, topic in self.dead_letter_topics.items():
                if topic in topics:
                    async for record in reader.records(topic, start=reader.BEGINNING, until=reader.END):
                        numbers[kind].append(record.value["number"])
        return numbers

    async def count_dead_letters(self):
        """Return the sum of the dead-letter topics' end offsets."""
        topics = await self._admin.list_offsets(list(self.dead_letter_topics.values()))
        return sum(end for partitions in topics.values() for _, end in partitions.values())

    async def _lag(self):
        """Return the partitions that a group has not committed up to their end."""
        return [
            (group, topic, partition, state)
            for group in self.groups.values()
            for topic, partitions in (await self._admin.lag(group)).items()
            for partition, state in partitions.items()
            if state.lag != 0
        ]
