"""The ledger's check rejects a record that is lost, repeated or out of order, and nothing else."""

import pytest

from tests.simulation import checks
from tests.simulation.checks import ledgers
from tests.simulation.history import History
from tests.simulation.ledger import Ledger

LOST = "record took no effect"
REPEATED = "record took effect unexpectedly"
REORDERED = "record overtook an older one"
UNDONE = "seek undone"


@pytest.mark.parametrize(
    "script, expected",
    [
        ("expect 1 a, expect 2 a, done 1, done 2", []),
        ("expect 1 a, expect 2 a, done 1", [LOST]),
        ("expect 1 a, done 1, done 1", [REPEATED]),
        ("done 1", [REPEATED]),
        ("expect 1 a, done 1, replay 1 a, done 1, skip 2", []),
        ("replay 1 a", [LOST, UNDONE]),
        ("skip 1, done 1", [UNDONE]),
        ("expect 1 a, expect 2 a, done 2, done 1", [REORDERED]),
        ("expect 1 a, expect 2 b, done 2, done 1", []),
        ("expect 1, expect 2, done 2, done 1", []),
        ("expect 1 a, allow 1, expect 2 a, done 2", []),
        ("expect 1 a, done 1, allow 1, done 1, done 1", [REPEATED]),
        ("expect 1 a, expect 2 a, done 1, expect 1 a, expect 2 a, done 1, done 2", []),
    ],
)
def test_each_due_record_must_take_effect_once_and_in_order(script, expected):
    history = History(None)
    ledger = Ledger(history)
    for method, *arguments in map(str.split, script.split(", ")):
        getattr(ledger, method)(*arguments)
    assert [each.kind for each in checks.check(history, ledgers.CHECKS)] == expected
