"""Invariant: every record finishes once, none is written twice, and acknowledged ones are in the log in order."""

import pytest

from kiel.exc import DeadlineError, UncertainError
from kiel.producing.sequence_numbers import SequenceNumbers
from tests.producing.simulation import INVALID, OVERSIZED, Simulation, TransactionSimulation

pytestmark = pytest.mark.slow

TRANSIENT = ["disconnect", "restart", "move_leader", "reject", "time_out", "other_producer"]

# {name: (faults, whether valid records may fail)}
SCENARIOS = {
    "first batch fails": (["reject", "time_out"], False),
    "leader changes": (["move_leader", "disconnect"], False),
    "restarts": (["restart", "other_producer"], False),
    "transient faults": (TRANSIENT, False),
    "splitting": (["bad_records"], False),
    "splitting with transient faults": (TRANSIENT + ["bad_records"] * 2, True),
    "splitting of appended batches": (["bad_records", "disconnect", "tighten_validation"], True),
    "idle producer expires": (["lose_idle_state", "reject", "reject"], False),
    "idle producer expires and its leader changes": (["lose_idle_state", "reject", "move_leader"], True),
    "busy producer expires": (["lose_state", "reject", "bad_records", "other_producer"], True),
    "lost state and lost rejection": (["lose_state_and_rejection"], True),
    "delivery timeout": (["expire", "disconnect", "restart"], True),
    "everything": (TRANSIENT + ["bad_records", "expire", "fail", "toggle_read_permission"], True),
}


def check(simulation, may_fail, may_lose_state=False):
    assert sorted(sum(simulation.acknowledged, list(simulation.failed))) == simulation.produced
    assert simulation.accumulator.used_bytes == 0
    for log, acknowledged in zip(simulation.logs, simulation.acknowledged):
        values = [value for value in log.values if value]
        assert len(set(values)) == len(values)
        assert may_lose_state or values == sorted(values)
        assert [value for value in values if value not in simulation.failed] == acknowledged == sorted(acknowledged)
    uncertain = (DeadlineError, UncertainError)
    definite = {value for value, error in simulation.failed.items() if not isinstance(error, uncertain)}
    assert not any(definite.intersection(log.values) for log in simulation.logs)
    assert may_fail or all(value.endswith((OVERSIZED, INVALID)) for value in simulation.failed)


@pytest.fixture(params=[12, pytest.param(1000, marks=pytest.mark.soak)])
def seeds(request):
    return range(request.param)


@pytest.mark.parametrize("name", sorted(SCENARIOS))
def test_idempotent_producer_writes_records_once_and_in_order_under_faults(name, seeds):
    (faults, may_fail) = SCENARIOS[name]
    peak_in_flight = 0
    for seed in seeds:
        print("seed %d" % seed)
        simulation = Simulation(seed, faults, max_in_flight=8 if seed % 2 else 5).run()
        check(simulation, may_fail, any("lose" in fault for fault in faults))
        peak_in_flight = max(peak_in_flight, simulation.peak_in_flight)
    assert peak_in_flight == 5


@pytest.mark.parametrize("name", sorted(SCENARIOS))
def test_committed_transactions_contain_exactly_their_records(name, seeds):
    (faults, may_fail) = SCENARIOS[name]
    peak_in_flight = 0
    for seed in seeds:
        print("seed %d" % seed)
        simulation = TransactionSimulation(seed, faults).run()
        check(simulation, may_fail or "bad_records" in faults or "lose_idle_state" in faults)
        assert all(produced == appended for produced, appended in simulation.transactions)
        peak_in_flight = max(peak_in_flight, simulation.peak_in_flight)
    assert peak_in_flight > 1


@pytest.mark.parametrize("simulation", [Simulation, TransactionSimulation])
def test_acknowledged_records_are_in_the_log_under_any_fault(simulation, seeds):
    """Lost state plus a lost acknowledgement can duplicate a record, but ``settle`` must find each at its offset."""
    for seed in seeds:
        print("seed %d" % seed)
        ended = simulation(seed, SCENARIOS["everything"][0] + ["lose_state", "disconnect", "reject"] * 3).run()
        assert sorted(sum(ended.acknowledged, list(ended.failed))) == ended.produced


@pytest.mark.parametrize("simulation", [Simulation, TransactionSimulation])
def test_faults_meet_merged_batches(simulation):
    assert sum(simulation(seed, TRANSIENT).run().merged for seed in range(4)) > 0


def test_leader_changes_need_no_log_search(seeds):
    for seed in seeds:
        simulation = Simulation(seed, ["move_leader", "disconnect", "reject", "time_out", "other_producer"])
        simulation.toggle_read_permission()
        check(simulation.run(), may_fail=False)


def test_no_pipelining_without_idempotence():
    simulation = Simulation(1, ["reject", "move_leader", "bad_records"], numbering=SequenceNumbers(is_on=False)).run()
    check(simulation, may_fail=False)
    assert simulation.peak_in_flight == 1
