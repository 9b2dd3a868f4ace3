"""Each share group check rejects a history that breaks its guarantee, and accepts the documented outcomes."""

import logging
import types

import pytest

from tests.simulation.checks import check, share_groups, share_locks, share_sessions
from tests.simulation.history import FAULT, FROZEN, Condition, History
from tests.simulation.share_history import (
    ACCEPT,
    CRASHING,
    NEVER,
    REJECT,
    RELEASE,
    RENEW,
    SHARE_RUN,
    Acknowledgement,
    Assignment,
    Commit,
    ConsumeCall,
    Delivery,
    Job,
    Request,
    ShareRun,
    Span,
    Worker,
)
from tests.simulation.workloads.share_observer import Observer

PARTITION = (b"topic id", 0)


class Scenario:
    """Builds a ShareRun in which one worker runs process()."""

    def __init__(self):
        self.run = ShareRun()
        self.history = History(None)
        self.history.mark(SHARE_RUN, self.run)
        self.job = self.add_job()
        self.worker = self.add_worker()

    def add_job(self, **fields):
        self.run.jobs.append(Job(len(self.run.jobs), partition=PARTITION, **fields))
        return self.run.jobs[-1]

    def add_worker(self, **fields):
        self.run.workers.append(Worker("worker", 2, assignments=[Assignment(0, {PARTITION})], **fields))
        return self.run.workers[-1]

    def deliver(self, time=0, count=1, job=None, worker=None, **fields):
        delivery = Delivery(job or self.job, worker or self.worker, count, 1, time, time, **fields)
        delivery.job.deliveries.append(delivery)
        delivery.worker.deliveries.append(delivery)
        return delivery

    def finish(self, time=0, count=1, **fields):
        return self.deliver(time, count, runs=[Span(time, time + 0.5)], verdict=ACCEPT, decided_at=time + 0.5, **fields)

    def send(self, time, kind=None, delivery=None, **fields):
        acknowledgements = [Acknowledgement(PARTITION, 0, kind, delivery)] if kind else []
        self.worker.requests.append(Request(sent_at=time, acknowledgements=acknowledgements, **fields))

    def fault(self, time, name="delay"):
        self.history.conditions.append(Condition(FAULT, name, time, time))

    def violations(self, each):
        return [violation.kind for violation in check(self.history, [each])]


@pytest.fixture
def scenario():
    return Scenario()


def test_job_may_be_lost_only_on_its_last_delivery(scenario):
    scenario.deliver()
    assert scenario.violations(share_groups.jobs_are_accounted_for) == ["job lost before its last delivery"]
    scenario.deliver(1, 5)
    assert scenario.violations(share_groups.jobs_are_accounted_for) == []


@pytest.mark.parametrize(
    "logged_at, worker, expected",
    [
        (NEVER, {}, ["job dropped silently"]),
        (NEVER, dict(crashed_at=1), []),
        (2, dict(stopped_at=3), ["last delivery abandoned"]),
        (2, dict(stopped_at=1), []),
        (2, dict(stopped_at=1, has_dead_letters=True), ["last delivery not dead-lettered"]),
        (2, dict(stopped_at=1, has_dead_letters=True, close_timeout_ms=1), []),
    ],
)
def test_unfinished_last_delivery_must_be_dead_lettered_or_logged(scenario, logged_at, worker, expected):
    scenario.deliver(count=5, worker=scenario.add_worker(**worker))
    scenario.job.logged_at = logged_at
    scenario.job.dropped_at = logged_at
    assert scenario.violations(share_groups.last_deliveries_are_kept_or_logged) == expected


def test_log_about_a_deleted_topic_does_not_blame_the_job_at_the_same_offset(scenario):
    observer = Observer(types.SimpleNamespace(now=iter([1, 1, 1, 2, 2, 2]).__next__), scenario.run)
    jobs = [scenario.job, scenario.add_job()]
    for topic_id, job in enumerate(jobs):
        observer.jobs[(topic_id, 0), 7] = job
        scenario.deliver(count=5, job=job)
    for _ in jobs:
        observer.emit(logging.makeLogRecord({"msg": "the last delivery (5) of jobs[0] at offset 7 ended unfinished"}))
    assert [(job.logged_at, job.dropped_at) for job in jobs] == [(1, 1), (1, 2)]


@pytest.mark.parametrize("logged_at, expected", [(0.2, []), (NEVER, ["lost lock not logged"])])
def test_lost_lock_of_a_last_delivery_must_be_logged_even_if_the_job_finishes(scenario, logged_at, expected):
    scenario.finish(count=5, lost_at=0.5)
    scenario.job.logged_at = logged_at
    assert scenario.violations(share_groups.last_deliveries_are_kept_or_logged) == expected


@pytest.mark.parametrize("count, stopped_at, is_allowed", [(1, 1, False), (5, 3, False), (5, 1, True)])
def test_healthy_job_is_dead_lettered_only_when_its_last_worker_stops(scenario, count, stopped_at, is_allowed):
    scenario.deliver(count=count)
    scenario.worker.stopped_at = stopped_at
    scenario.job.dead_lettered_at = 2
    assert scenario.violations(share_groups.healthy_jobs_are_not_failed) == ["healthy job failed"] * (not is_allowed)


def test_isolated_delivery_excludes_other_handlers_and_fetches(scenario):
    scenario.finish(1, 4)
    scenario.finish(0.5, job=scenario.add_job())
    assert scenario.violations(share_groups.jobs_near_the_limit_run_alone) == []
    scenario.finish(1.2, job=scenario.add_job())
    scenario.send(1.2, max_records=1)
    expected = ["job near its limit not alone", "fetch during an isolated delivery"]
    assert scenario.violations(share_groups.jobs_near_the_limit_run_alone) == expected


@pytest.mark.parametrize("ended_at, expected", [(1, []), (1.2, ["fetch during an isolated delivery"])])
def test_isolated_delivery_waits_for_the_fetch_in_flight(scenario, ended_at, expected):
    scenario.send(0.5, max_records=1, ended_at=ended_at)
    scenario.finish(1, 4)
    assert scenario.violations(share_groups.jobs_near_the_limit_run_alone) == expected


def test_worker_must_not_idle_during_the_retry_backoff_of_an_isolated_job(scenario):
    scenario.deliver(count=4, runs=[Span(0, 0), Span(2, 2)])
    assert scenario.violations(share_groups.isolated_retries_do_not_block_others) == ["retry backoff blocked a worker"]
    scenario.send(1, max_records=1, ended_at=1.5)
    assert scenario.violations(share_groups.isolated_retries_do_not_block_others) == []


@pytest.mark.parametrize(
    "count, written_at, is_allowed", [(5, 1.95, True), (5, 1, False), (5, NEVER, False), (1, 1.95, False)]
)
def test_worker_may_idle_while_it_dead_letters_another_isolated_job(scenario, count, written_at, is_allowed):
    scenario.deliver(count=count, job=scenario.add_job(dead_lettered_at=written_at), runs=[Span(0, 0)])
    scenario.deliver(count=4, runs=[Span(0, 0), Span(2, 2)])
    expected = [] if is_allowed else ["retry backoff blocked a worker"]
    assert scenario.violations(share_groups.isolated_retries_do_not_block_others) == expected


def test_poison_pill_must_not_end_both_isolated_deliveries_of_another_job(scenario):
    pill = scenario.add_job(kind=CRASHING)
    for count in 4, 5:
        worker = scenario.add_worker(crashed_at=count + 0.5)
        worker.pill = scenario.deliver(count, count, pill, worker)
        scenario.deliver(count, count, worker=worker)
    assert scenario.violations(share_groups.one_poison_pill_drops_no_healthy_job) == ["job dropped with a poison pill"]


@pytest.mark.parametrize("fault_at, expected", [(1, []), (7, ["job delayed"])])
def test_only_a_fault_during_the_wait_explains_a_delayed_job(scenario, fault_at, expected):
    scenario.finish(6)
    scenario.fault(fault_at)
    assert scenario.violations(share_groups.failing_jobs_do_not_delay_others) == expected


@pytest.mark.parametrize("time, kind, is_allowed", [(1, ACCEPT, True), (0.2, ACCEPT, False), (1, REJECT, False)])
def test_acknowledgement_must_follow_the_same_verdict(scenario, time, kind, is_allowed):
    scenario.send(time, kind, scenario.finish())
    expected = [] if is_allowed else [f"unfinished job acknowledged ({kind})"]
    assert scenario.violations(share_locks.only_finished_jobs_are_accepted_or_rejected) == expected


@pytest.mark.parametrize(
    "time, stopped_at, expected", [(1, 0, ["finished job released"]), (0.2, 1, ["job released unasked"]), (0.2, 0, [])]
)
def test_only_a_stopping_worker_releases_unasked_and_only_unfinished_jobs(scenario, time, stopped_at, expected):
    scenario.send(time, RELEASE, scenario.finish())
    scenario.worker.stopped_at = stopped_at
    assert scenario.violations(share_locks.jobs_are_released_only_for_a_reason) == expected


@pytest.mark.parametrize(
    "fault_at, troubled_broker, is_explained", [(0, 1, True), (0, 2, False), (0, None, False), (5, 1, False)]
)
def test_only_a_fault_that_touched_the_lock_explains_a_second_run(scenario, fault_at, troubled_broker, is_explained):
    scenario.finish()
    scenario.finish(3, 2, confirmed_at=3.6)
    scenario.fault(fault_at)
    scenario.send(1, broker_id=troubled_broker, is_troubled=True, ended_at=2)
    expected = [] if is_explained else ["finished job ran again"]
    assert scenario.violations(share_locks.finished_jobs_do_not_run_again) == expected


@pytest.mark.parametrize("name, time, is_explained", [("worker", 1, True), ("other", 1, False), ("worker", 4, False)])
def test_freeze_explains_only_the_loss_of_locks_that_its_worker_held(scenario, name, time, is_explained):
    scenario.deliver()
    scenario.finish(3, 2)
    scenario.history.conditions.append(Condition(FROZEN, name, time, time + 2))
    assert scenario.violations(share_locks.held_jobs_stay_locked) == ["lock lost without a fault"] * (not is_explained)


def test_lock_may_expire_only_if_the_group_refuses_renewals(scenario):
    scenario.deliver()
    scenario.finish(2, 2)
    assert scenario.violations(share_locks.held_jobs_stay_locked) == ["lock lost without a fault"]
    scenario.run.renews = False
    assert scenario.violations(share_locks.held_jobs_stay_locked) == []


@pytest.mark.parametrize("confirmed_at, expected", [(1, []), (2, ["acknowledgement not sent"])])
def test_verdict_must_be_confirmed_soon(scenario, confirmed_at, expected):
    scenario.finish(confirmed_at=confirmed_at)
    assert scenario.violations(share_locks.verdicts_reach_the_broker) == expected


@pytest.mark.parametrize(
    "has_failed, failed_count, expected",
    [(True, 1, []), (False, 1, ["commit() hid a failure"]), (True, 0, ["failed acknowledgements miscounted"])],
)
def test_unconfirmed_acknowledgement_must_be_reported(scenario, has_failed, failed_count, expected):
    scenario.worker.slots = None
    scenario.worker.failed_count = failed_count
    scenario.worker.commits = [Commit(1, 2, has_failed)]
    scenario.finish()
    assert scenario.violations(share_locks.failed_acknowledgements_are_reported) == expected


def test_acknowledgement_needs_a_current_lock_from_that_broker(scenario):
    delivery = scenario.finish(confirmed_at=2)
    for time, each in (1, delivery), (1, None), (3, delivery):
        scenario.send(time, ACCEPT, each)
    expected = ["acknowledgement without a lock"] * 2
    assert scenario.violations(share_sessions.acknowledgements_go_to_the_lock_holder) == expected


def test_fetch_must_not_renew_or_acknowledge_at_epoch_zero(scenario):
    scenario.send(0, RENEW, is_fetch=False)
    scenario.send(1, ACCEPT, epoch=0)
    scenario.send(2, RENEW)
    expected = ["acknowledgement at epoch 0", "renewal in a fetch"]
    assert scenario.violations(share_sessions.fetches_carry_only_permitted_acknowledgements) == expected


@pytest.mark.parametrize("forgotten, expected", [({PARTITION}, []), (set(), ["unassigned partition fetched"])])
def test_revoked_partition_must_leave_the_session(scenario, forgotten, expected):
    scenario.send(1, epoch=0, partitions={PARTITION})
    scenario.worker.assignments.append(Assignment(2, set()))
    scenario.send(3, forgotten=forgotten)
    assert scenario.violations(share_sessions.only_assigned_partitions_are_fetched) == expected


@pytest.mark.parametrize("max_records, expected", [(1, []), (2, ["records prefetched"])])
def test_process_may_fetch_only_for_free_handlers(scenario, max_records, expected):
    scenario.finish()
    scenario.send(0.2, max_records=max_records)
    assert scenario.violations(share_sessions.fetches_request_only_what_can_start) == expected


@pytest.mark.parametrize("time, expected", [(0.5, []), (2, ["records prefetched"])])
def test_consume_may_fetch_only_during_a_call(scenario, time, expected):
    scenario.worker.slots = None
    scenario.worker.calls = [ConsumeCall(0, 1, 3)]
    scenario.send(time, max_records=3)
    assert scenario.violations(share_sessions.fetches_request_only_what_can_start) == expected


def test_fetches_must_pause_when_empty_or_throttled(scenario):
    for count in range(30):
        scenario.send(count / 100, is_empty=True)
    scenario.send(1, ended_at=1, is_throttled=True)
    scenario.send(5, max_records=1)
    assert scenario.violations(share_sessions.fetches_are_paced) == ["request storm", "fetch within the quota window"]


@pytest.mark.parametrize("outcome, expected", [(ACCEPT, []), (None, ["unconfirmed acknowledgement counted"])])
def test_metrics_may_count_only_confirmed_acknowledgements(scenario, outcome, expected):
    scenario.finish(outcome=outcome)
    scenario.worker.finished_count = 1
    assert scenario.violations(share_locks.only_confirmed_acknowledgements_count) == expected
