"""Every public awaitable can be cancelled, and its client closed, after 0, 1, 2, ... iterations of the event loop.

No record is lost, nothing unexpected is logged, and no group member, socket, task, timer or thread remains.
To save time, the cancellation methods alternate, and most scenarios skip iterations (see their stride).
CI runs a sample of each sweep that needs no real server, and make test-release runs the whole sweep.
Set KIEL_EXHAUSTIVE=1 to run every method at every iteration.
"""

import annotationlib
import ast
import asyncio
import contextlib
import gc
import inspect
import itertools
import os
import pathlib
import re

import pytest
from kazoo.client import KazooClient
from tornado import gen, ioloop

import kiel
import kiel.web
from kiel.metrics import loop_delay
from tests.cancellation.cancellation_trial import CLOSE, CancellationTrial
from tests.cancellation.interruptions import CANCELLATIONS, SteppedLoop
from tests.cancellation.scenarios import SCENARIOS, TOPIC
from tests.support.embedded import embedded_cluster

pytestmark = pytest.mark.slow

EXHAUSTIVE = bool(os.environ.get("KIEL_EXHAUSTIVE"))
# The methods differ in how they treat a call that has not started, or has just finished. So all of them run at
# iteration 0, and in the last LAST_ITERATIONS iterations of the calls whose result must not be dropped.
MUST_KEEP_RESULT = {"consume", "consume_records", "records", "begin"}
LAST_ITERATIONS = 3
# A sampled sweep multiplies the stride by this factor, and runs the last iterations only for consume().
SAMPLE_STRIDES = 5


@pytest.fixture(scope="module", autouse=True)
def fast_garbage_collection():
    """Exclude the objects of earlier test modules from each test's garbage collection."""
    gc.freeze()


@pytest.fixture(autouse=True)
def single_lag_sample(monkeypatch):
    """The timer that samples event-loop lag belongs to the loop, not to a client. Let it end after one sample."""
    monkeypatch.setattr(loop_delay, "LOOK_SECONDS", 0.001)
    monkeypatch.setattr(loop_delay, "FORGET_SECONDS", 0)


@pytest.fixture
def kazoo(zookeeper):
    """One client per test: on a later test's virtual clock, it would lose its session and open another socket."""
    client = KazooClient(zookeeper.address)
    client.start()
    yield client
    client.stop()
    client.close()


@pytest.fixture(scope="session")
def kafka_with_topic(kafka):
    async def create_group():
        async with kiel.Admin(kafka.bootstrap) as admin:
            await admin.reset_offsets(TOPIC, TOPIC, to=admin.END)

    kafka.create_topic(TOPIC)
    asyncio.run(create_group())
    return kafka


@pytest.fixture
def servers(request, scenario):
    found = {}
    if "kafka" in scenario.servers:
        found["kafka"] = request.getfixturevalue("kafka_with_topic")
    if "zookeeper" in scenario.servers:
        found.update((name, request.getfixturevalue(name)) for name in ("zookeeper", "kazoo"))
    return found


@contextlib.contextmanager
def stepped_loop():
    async def current():
        return ioloop.IOLoop.current()

    loop = SteppedLoop()
    asyncio.set_event_loop(loop)
    try:
        with contextlib.closing(loop.run_until_complete(current())):
            yield loop
    finally:
        asyncio.set_event_loop(None)


def sweeps():
    for each in SCENARIOS:
        name = "%s.%s" % (each.kind, each.name)
        marks = pytest.mark.kafka if each.servers else pytest.mark.release
        yield pytest.param(each, False, id=name, marks=marks)
        if not each.servers and not EXHAUSTIVE:
            yield pytest.param(each._replace(stride=each.stride * SAMPLE_STRIDES), True, id=name + "-sample")


@pytest.mark.parametrize("interruption", ["cancel", CLOSE])
@pytest.mark.parametrize("scenario, is_sample", list(sweeps()))
def test_cancel_or_close_during_a_call_loses_no_record_and_leaks_nothing(
    scenario, is_sample, interruption, servers, logbook
):
    methods = [CLOSE] if interruption == CLOSE else list(CANCELLATIONS)
    finished_first = {}

    def run(method, iterations):
        if (method, iterations) not in finished_first:
            print("%s after %d iterations" % (method, iterations))
            trial = CancellationTrial(scenario.kind, method, iterations, servers)
            loop.run_until_complete(trial.run(scenario.run))
            if scenario.name == "process_in_transactions" and method != CLOSE:
                logbook.allow("outcome of the final transaction is unknown")
            assert logbook.lines() == []
            finished_first[method, iterations] = trial.finished_first
        return finished_first[method, iterations]

    with stepped_loop() as loop:
        counts = itertools.count(0, 1 if EXHAUSTIVE else scenario.stride)
        end = next(count for count, method in zip(counts, itertools.cycle(methods)) if run(method, count))
        assert end > 0, "the scenario interrupts nothing"
        edges = [0]
        must_keep_result = {"consume"} if is_sample else MUST_KEEP_RESULT
        if interruption != CLOSE and scenario.name in must_keep_result and not scenario.servers:
            while run(methods[0], end - 1):
                end -= 1
            edges += range(max(0, end - LAST_ITERATIONS), end + 1)
        for method, count in itertools.product(methods, range(end + 1) if EXHAUSTIVE else edges):
            run(method, count)
    # asyncio logs an exception that nobody retrieved when it collects the Future.
    gc.collect()


@pytest.mark.embedded
def test_asyncio_run_waits_for_cancelled_close():
    async def main():
        producer = kiel.Producer(cluster.bootstrap)
        await producer.connect()
        sent = producer.produce("out", 0)
        producer.close().cancel()
        return sent

    with embedded_cluster() as cluster:
        cluster.create_topic("out")
        assert asyncio.run(main()).result().offset == 0


def stub_return_types():
    """Return {method name: its declared return types} from the .pyi files."""
    found = {}
    for path in pathlib.Path(kiel.__file__).parent.rglob("*.pyi"):
        source = path.read_text()
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
                outermost = node.returns.value if isinstance(node.returns, ast.Subscript) else node.returns
                name = "Coroutine" if isinstance(node, ast.AsyncFunctionDef) else getattr(outermost, "id", "")
                found.setdefault(node.name, []).append(name)
    return found


def declared_return_types(name, function, stubs):
    """Return the types from the function's annotation, its stubs or its type comment, in that order."""
    annotation = annotationlib.get_annotations(function, format=annotationlib.Format.STRING).get("return")
    if annotation:
        return [annotation]
    if name in stubs:
        return stubs[name]
    comment = re.search(r"# type: \(.*\) -> (.*)", inspect.getsource(function))
    return [comment.group(1) if comment else "Any"]


def public_functions():
    """Yield (class name or "kiel", function name, function) for everything that kiel and kiel.web export."""
    for module in kiel, kiel.web:
        for name in module.__all__:
            exported = getattr(module, name)
            if not inspect.isclass(exported):
                yield "kiel", name, exported
            elif not issubclass(exported, (Exception, kiel.GroupMembershipProtocol)):
                for method, function in inspect.getmembers(exported, inspect.isfunction):
                    if function.__module__.startswith("kiel") and not re.match(
                        r"_(?!_a(?:enter|exit|iter|next))|handle_.*_response", method
                    ):
                        yield name, method, function


def test_every_public_awaitable_has_a_cancellation_scenario():
    """A function counts as awaitable unless its declared return type rules that out."""
    stubs = stub_return_types()
    awaitables = set()
    for kind, name, function in public_functions():
        declared = declared_return_types(name, function, stubs)
        is_coroutine = inspect.iscoroutinefunction(function) or gen.is_coroutine_function(function)
        if is_coroutine or any(re.search(r"^Any$|Future|Task|Awaitable|Coroutine|Async", each) for each in declared):
            awaitables.add((kind, name))
    assert {("Producer", "produce"), ("Admin", "lag"), ("Transaction", "__aenter__")} <= awaitables
    # finish() returns Tornado's own Future. abandon() is internal and synchronous.
    awaitables -= {("ProducingMixin", "finish"), ("PartitionAllocator", "abandon")}
    # It has a scenario for each kind of consumer.
    awaitables -= {("kiel", "consume_until_closed")}
    # Its concurrent.futures.Future cannot be cancelled, which tests/blocking checks.
    awaitables -= {("BlockingProducer", "produce"), ("BlockingProducer", "try_produce")}
    assert awaitables - {(each.kind, name) for each in SCENARIOS for name in each.covers} == set()
