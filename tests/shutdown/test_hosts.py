"""A busy GroupedConsumer in a process that owns its signals. Each ending must lose and repeat nothing."""

import contextlib
import os
import signal
import sys

import pytest

from tests.support import hosted_service, process
from tests.support.waiting import block_until

ROWS = [("handler", "consume", "SIGTERM"), ("handler", "loop", "SIGINT"), ("hook", "loop", "SIGTERM")]
ROWS += [("thread", "consume", "SIGTERM"), ("hook", "process", "SIGTERM")]


@pytest.mark.skipif(os.name == "nt", reason="needs SIGTERM")
@pytest.mark.parametrize("ending, kind, name", ROWS)
def test_every_handled_record_is_produced_and_committed(kiel_cluster, kiel_zookeeper, ending, kind, name):
    hosted_service.create_backlog(kiel_cluster)
    arguments = [kiel_cluster.bootstrap, ",".join(kiel_zookeeper.hosts), ending, kind]
    with contextlib.closing(process.Server("kiel-host-")) as service:
        service.start([sys.executable, "-c", hosted_service.source()] + arguments)
        block_until(lambda: service.log().count("handled") > 25, describe=service.log)
        assert service.stop(getattr(signal, name)) == 0, service.log()
        log = service.log()
    handled = log.count("handled")
    assert "WARNING" not in log and "ERROR" not in log, log
    assert kiel_cluster.values("bills") == list(range(handled))
    assert hosted_service.committed_offset(kiel_cluster) == handled < hosted_service.BACKLOG
