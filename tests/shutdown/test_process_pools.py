"""Ctrl-C reaches the workers of a handler's process pool too. The shutdown must still be graceful."""

import os
import sys

import pytest

from tests.support import process
from tests.support.group_trial import ROOT

pytestmark = [pytest.mark.real_time, pytest.mark.skipif(os.name == "nt", reason="needs process groups")]


def run(cluster, directory, *arguments):
    """Return the committed offset after Ctrl-C during the second of three jobs."""
    for topic in "orders", "dlq.billing.orders":
        cluster.create_topic(topic, 1)
    cluster.produce_many("orders", [0, 1, 2])
    output = process.run(
        [sys.executable, "-m", "tests.shutdown.pool_app", cluster.bootstrap, str(directory), *arguments], cwd=ROOT
    )
    assert cluster.values("dlq.billing.orders") == []
    return int(output)


@pytest.mark.parametrize(
    "api, handler, method",
    [
        ("loop", "tornado", "forkserver"),
        ("loop", "gather", "spawn"),
        ("process", "tornado", "spawn"),
        ("process", "gather", "forkserver"),
    ],
)
def test_worker_finishes_its_job(kiel_cluster, tmp_path, api, handler, method):
    assert run(kiel_cluster, tmp_path, api, handler, method, "ignore") == 2


@pytest.mark.parametrize("api", ["loop", "process"])
@pytest.mark.parametrize("handler", ["native", "future", "executor_future", "coroutines"])
def test_interrupted_job_is_redelivered(kiel_cluster, tmp_path, api, handler):
    assert run(kiel_cluster, tmp_path, api, handler, "forkserver", "reset") == 1
