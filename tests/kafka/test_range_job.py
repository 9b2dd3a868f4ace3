"""A job that is killed and restarted handles every record of its range, and none outside it."""

import contextlib
import inspect
import sys
import time
import uuid

import pytest

import kiel
from tests.kafka import range_job
from tests.support import needs, process
from tests.support.kafka import KafkaServers
from tests.support.loop import on_loop
from tests.support.waiting import until

pytestmark = [pytest.mark.kafka, pytest.mark.release]

SOURCE = inspect.getsource(range_job)
KILLS = 5
RANGE = range(200, 2000)


@pytest.fixture(scope="module")
def broker():
    """With KIP-848, the broker sets the session timeout."""
    needs.kafka()
    configs = {
        "group.consumer.session.timeout.ms": range_job.SESSION_MS,
        "group.consumer.min.session.timeout.ms": range_job.SESSION_MS,
        "group.consumer.heartbeat.interval.ms": 500,
        "group.consumer.min.heartbeat.interval.ms": 500,
    }
    with KafkaServers(config=configs) as servers:
        yield servers


def printed(job):
    return {int(line) for line in job.log().split("\n")[:-1] if line.isdigit()}


@pytest.mark.parametrize("style", ["consume", "process"])
@pytest.mark.parametrize("kind", ["classic", "consumer", "zookeeper"])
@on_loop(300)
def test_killed_job_handles_exactly_its_range(broker, zookeeper, kind, style):
    name = "range-" + uuid.uuid4().hex
    broker.create_topic(name, 4)
    first_second = int(time.time()) - 10000
    producer = kiel.Producer(broker.bootstrap)
    yield producer.connect()
    # Partition 3 has no record in the range.
    yield [producer.produce(name, n, partition=n % 3, timestamp=1000 * (first_second + n)) for n in range(2200)]
    times = [str(first_second + RANGE[0]), str(first_second + RANGE[-1] + 1)]
    command = [sys.executable, "-c", SOURCE, broker.bootstrap[0], zookeeper.address, name, kind, style]
    handled = set()
    for run in range(KILLS + 1):
        with contextlib.closing(process.Server("range-")) as job:
            job.start(command + times)
            yield [producer.produce(name, 9999, partition=each) for each in range(4)]
            if run < KILLS:
                yield until(lambda: len(printed(job) - handled) >= 110, describe=job.log)
                assert job.running, job.log()
                job.kill()
            else:
                yield until(lambda: not job.running, describe=job.log)
                assert job.stop() == 0, job.log()
            handled.update(printed(job))
    yield producer.close()
    assert handled == set(RANGE)
