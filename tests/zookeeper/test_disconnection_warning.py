"""A connection that keeps dropping gets one warning, although its session survives."""

from unittest import mock

import pytest
from kazoo.client import KazooState

from kiel.runtime import clock
from kiel.zookeeper import link


@pytest.mark.parametrize("interval, warnings", [(0.2, 1), (6.0, 1), (11.0, 0)])
def test_only_rapid_disconnections_log_a_warning(interval, warnings, monkeypatch, caplog, logbook):
    for name in "Bridge", "SessionProbe", "StallTimer", "SessionHeartbeat", "ioloop":
        monkeypatch.setattr(link, name, mock.Mock())
    monkeypatch.setattr(clock, "now", mock.Mock(return_value=0.0))
    link.Link("zk:2181", 10.0, {}, lambda: None).start("/member")
    on_state = link.Bridge.call_args[0][-1]

    for _ in range(100):
        clock.now.return_value += interval
        on_state(KazooState.CONNECTED, 1, 10.0)
        on_state(KazooState.SUSPENDED, None, None)

    assert caplog.text.count("zk:2181 keeps dropping") == warnings
    logbook.allow("keeps dropping")
