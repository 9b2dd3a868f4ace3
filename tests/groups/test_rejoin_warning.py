"""A former member that cannot reach its coordinator warns only when that outlasts a broker's restart."""

from kiel.groups.actions import FindCoordinator, SendJoin, Warn
from kiel.groups.events import Failed, Start, Tick
from tests.groups.test_membership import GONE, new


def test_failed_rejoin_warns_once_after_five_seconds():
    machine = new()
    machine.settings = machine.settings._replace(rebalance_backoff=lambda _: 0.5, retry_backoff=lambda _: 0.5)
    machine.has_joined = True
    actions = list(machine.handle(0, Start()))
    warned_at = []
    for now in range(20):
        actions += machine.handle(now, Tick())
        while actions:
            action = actions.pop(0)
            if isinstance(action, (FindCoordinator, SendJoin)):
                actions += machine.handle(now, Failed(action.attempt, GONE))
            elif isinstance(action, Warn):
                warned_at.append(now)
    assert warned_at == [5]
