"""Chooses the settings of a run from its seed.

Every workload gets short timeouts, which a few seconds of faults exceed. A varied one then draws from whole ranges.
"""

import dataclasses
import random

from tests.simulation import automatic_pacing, setting_ranges
from tests.simulation.checks import wrong_broker
from tests.simulation.checks.commits import HARMLESS_FAULTS
from tests.simulation.faults import FAULTS, OPTIONAL_FAULTS
from tests.simulation.workloads import WORKLOADS
from tests.simulation.workloads.groups import GROUP

# How many more chances a favoured fault gets than the others
FAVOUR = 3
# These divide all seeds by weight. Append a new workload after them.
FIRST_WORKLOADS = 10
# Of the runs that have faults and several brokers
DEAD_HOST_SHARE = 0.35
FAST_FAILOVER_SHARE = 0.5
# {fault: (its share of those runs, a fault period that outlasts its check's limit)}
WRONG_BROKER_FAULTS = {"isolated_broker": (0.14, 70), "misrouted_name": (0.08, 35)}
# Of the runs with such a fault, so many have no other fault that exempts them from its check.
JUDGED_SHARE = 0.7


@dataclasses.dataclass
class Settings:
    """``topics`` is {name: partition count}. ``client``, ``producer`` and ``consumer`` are keyword arguments.

    In a run that ``is_mild``, no fault keeps a whole group from its coordinator. The checks then exempt few commits.
    """

    workload: str
    faults: list
    fault_seconds: float
    kafka: str
    brokers: int
    topics: dict
    socket_request_max_bytes: int | None
    group_configs: dict
    latency: float
    send_buffer_bytes: int
    clock_reading_seconds: float
    max_value_bytes: int
    assignor: str
    client: dict
    producer: dict
    consumer: dict
    is_mild: bool = False

    @property
    def has_record_batches(self):
        """Whether the brokers have the format of Kafka 0.11, which added headers and sequence numbers."""
        return self.kafka != "0.10"

    @property
    def is_before_2_1(self):
        """Such brokers have no leader epochs in fetches, no static members and no zstd, and expire idle offsets."""
        return self.kafka in ("2.0", "0.10")

    @property
    def is_idempotent(self):
        is_enabled = self.producer.get("enable_idempotence", True) and self.producer.get("required_acks", -1) == -1
        return is_enabled and self.has_record_batches


def choose(seed):
    source = random.Random(f"{seed} settings")
    pick = source.choice
    name = _choose_workload(seed, source)
    workload = WORKLOADS[name]
    kafka = pick(workload.releases)
    if random.Random(f"{seed} old brokers").random() < workload.old_broker_share:
        kafka = "0.10"
    possible_faults = [each for each in FAULTS if each not in (*workload.excluded_faults, *OPTIONAL_FAULTS)]
    possible_faults += workload.extra_faults + workload.favoured_faults * FAVOUR
    count = min(len(possible_faults), pick([0, 1, 2, 2, 3, 3, 3, 4, 4, 5, 6, 8]))
    faults = sorted(set(source.sample(possible_faults, count)))
    is_mild = random.Random(f"{seed} mild").random() < workload.mild_share
    if is_mild:
        faults = [each for each in faults if each in HARMLESS_FAULTS]
    # Only a run without faults shows that an oversized record fails alone.
    has_request_limit = source.random() < (0.08 if faults else 0.7)
    request_timeout_ms = pick([500, 1000, 2000])
    # With KIP-848, it must exceed the default heartbeat_interval_ms.
    session_timeout_ms = pick([3500, 6000])
    settings = Settings(
        workload=name,
        faults=faults,
        is_mild=is_mild,
        fault_seconds=pick(workload.fault_seconds),
        kafka=kafka,
        brokers=pick([1, 1, 2, 3]),
        topics={topic: pick([1, 1, 2, 3]) for topic in workload.topics},
        socket_request_max_bytes=17000 if has_request_limit else None,
        group_configs={
            GROUP: {"consumer.session.timeout.ms": session_timeout_ms, "consumer.heartbeat.interval.ms": 1000}
        },
        latency=pick([0.0002, 0.003, 0.02]),
        send_buffer_bytes=pick([8192, 2**20, 2**20]),
        clock_reading_seconds=pick([0, 0, 0.0001]),
        max_value_bytes=20000 if has_request_limit else pick([100, 8000, 20000]),
        assignor=pick(["eager", "cooperative"] + ["KIP-848"] * 2 * (kafka == "4")),
        client=dict(
            request_timeout_ms=request_timeout_ms,
            connect_timeout_ms=request_timeout_ms,
            api_timeout_ms=pick([3000, 10000]),
            reconnect_backoff_ms=pick([50, 200]),
            retry_backoff_ms=pick([20, 100, 300]),
            metadata_max_age_ms=pick([4000, 300000, 300000]),
        ),
        producer=dict(
            delivery_timeout_ms=request_timeout_ms + pick([1000, 2000, 5000, 20000]),
            max_in_flight_requests=pick([1, 2, 5, 5, 5]),
            batch_size=pick([1, 3, 10000]),
            batch_bytes=6000 if has_request_limit else pick([6000, 2**19, 2**19]),
            linger_ms=pick([0, 0, 0, 20]),
            buffer_bytes=pick([2**16, 2**24, 2**24]),
            compression=pick([None, None, None, "gzip", "snappy"]),
            transaction_timeout_ms=pick([4000, 15000]),
        ),
        consumer=dict(
            session_timeout_ms=session_timeout_ms,
            heartbeat_interval_ms=1000,
            rebalance_check_ms=1000,
            rebalance_backoff_ms=1000,
            max_poll_interval_ms=10000,
            rebalance_drain_ms=pick([200, 5000]),
            auto_commit_interval_ms=pick([100, 1000]),
            max_wait_time=2000,
            max_bytes=pick([2000, 2**20]),
        ),
    )
    if "unclean_election" in set(faults).intersection(workload.favoured_faults):
        # The former leader can then still respond after the election.
        settings.brokers = max(2, settings.brokers)
    if workload.is_varied:
        _draw_from_ranges(settings, source, workload.fixed_settings)
    settings.consumer["fetch_interval_ms"] = setting_ranges.draw_fetch_interval(random.Random(f"{seed} fetch interval"))
    if automatic_pacing.is_drawn(seed):
        settings.consumer["fetch_interval_ms"] = settings.consumer["fetch_interval_ms"] or None
    settings.client["fast_failover"] = random.Random(f"{seed} fast failover").random() < FAST_FAILOVER_SHARE
    if faults and not is_mild and settings.brokers > 1 and "dead_host" not in workload.excluded_faults:
        _draw_dead_host(settings, workload, random.Random(f"{seed} dead host"))
    if faults and not is_mild and settings.brokers > 1:
        _draw_wrong_broker(settings, workload, random.Random(f"{seed} wrong broker"))
    return settings


def _draw_wrong_broker(settings, workload, source):
    for name, (share, seconds) in WRONG_BROKER_FAULTS.items():
        if source.random() < share and name not in workload.excluded_faults:
            if source.random() < JUDGED_SHARE:
                settings.faults = [each for each in settings.faults if each in wrong_broker.HARMLESS_FAULTS]
            if name == "isolated_broker" and settings.workload == "single":
                # A new consumer ignores its saved offset for a partition that this broker does not list, and warns.
                settings.faults = [each for each in settings.faults if each != "added_partition"]
            settings.faults.append(name)
            settings.fault_seconds = seconds
            return


def _draw_dead_host(settings, workload, source):
    if source.random() >= DEAD_HOST_SHARE:
        return
    settings.faults.append("dead_host")
    if workload.is_varied and source.random() < 0.7:
        # A short timeout would end the requests before the client has any evidence.
        for name in ("request_timeout_ms", "connect_timeout_ms"):
            settings.client[name] = setting_ranges.DEFAULTS[name]


def _choose_workload(seed, source):
    """Each later workload takes `weight` percent of the seeds. The others keep their meaning, as ONCE_FAILED needs."""
    names = list(WORKLOADS)
    first = names[:FIRST_WORKLOADS]
    (name,) = source.choices(first, [WORKLOADS[each].weight for each in first])
    for later in names[FIRST_WORKLOADS:]:
        workload = WORKLOADS[later]
        if name not in workload.spares and random.Random(f"{seed} {later}").random() < workload.weight / 100:
            return later
    return name


def _draw_from_ranges(settings, source, fixed):
    settings.client.update(setting_ranges.draw(source, setting_ranges.CLIENT))
    consumer = setting_ranges.draw(source, setting_ranges.CONSUMER)
    settings.consumer.update({name: value for name, value in consumer.items() if name not in fixed})
    if "min_bytes" not in fixed:
        # Otherwise every fetch waits for max_wait_time, and a backlog takes minutes.
        settings.consumer["min_bytes"] = min(settings.consumer["min_bytes"], settings.consumer["max_bytes"])
    settings.group_configs[GROUP]["consumer.session.timeout.ms"] = settings.consumer["session_timeout_ms"]
    if "unconfirmed_commit" in settings.faults:
        settings.client["api_timeout_ms"] = setting_ranges.CLIENT["api_timeout_ms"][0]
    # The assignors need more partitions than members to have a choice.
    settings.topics[source.choice(list(settings.topics))] = source.choice([1, 2, 3, 4])
    producer = setting_ranges.draw(source, setting_ranges.PRODUCER)
    if settings.socket_request_max_bytes:
        # The manual asks for this. Each record above the limit then takes its whole delivery timeout to fail.
        producer["batch_bytes"] = min(producer["batch_bytes"], settings.producer["batch_bytes"])
        del producer["delivery_timeout_ms"]
    if producer["compression"] == "zstd" and settings.is_before_2_1:
        producer["compression"] = "gzip"
    settings.producer.update(producer)
