"""The demo, as whoever tries kiel sees it first."""
import os
import re
import signal
import subprocess
import sys

import pytest

from tests.support import flights
from tests.support.embedded import embedded_cluster
from tests.support.process import OWN_GROUP, without_stall_warnings

pytestmark = pytest.mark.slow

SCRIPT = os.path.join(flights.EXAMPLES, "flights.py")
# Whatever is left open then says so on stderr.
STRICT = ["-W", "always"]

# Of all flights, as the package's own documentation and others count them.
BUSIEST = """\
UA        United Air Lines Inc.           58,665
B6        JetBlue Airways                 54,635
EV        ExpressJet Airlines Inc.        54,173
DL        Delta Air Lines Inc.            48,110
AA        American Airlines Inc.          32,729
MQ        Envoy Air                       26,397
US        US Airways Inc.                 20,536
9E        Endeavor Air Inc.               18,460
WN        Southwest Airlines Co.          12,275
VX        Virgin America                   5,162""".splitlines()


@pytest.fixture(scope="module")
def environment():
    return flights.environment()


SAID = re.compile(
    r"(member \d) (is assigned|is waiting for an assignment and has|leaves the group and releases)"
    r" (?:no partitions|partitions? ([\d, ]+))"
    r" \(([\d,]+) flights so far\)$"
)


def start(environment, *arguments):
    return subprocess.Popen(
        [sys.executable] + STRICT + [SCRIPT] + list(arguments), env=environment, stdout=subprocess.PIPE,
        stderr=subprocess.PIPE, universal_newlines=True, close_fds=True, **OWN_GROUP
    )  # fmt: skip


def run(environment, *arguments):
    """(exit code, lines on stdout, stderr)"""
    process = start(environment, *arguments)
    out, err = process.communicate()
    return process.returncode, out.splitlines(), without_stall_warnings(err)


def check_shares(lines, partitions):
    """The second member joins and gets half, the first one leaves, the second takes over: {member: its flights}."""
    said = [match.groups() for match in map(SAID.match, lines) if match]
    told = [(member, what, sorted(map(int, share.split(", "))) if share else []) for member, what, share, _ in said]
    everything = list(range(partitions))
    assert told[0] == ("member 1", "is assigned", everything)
    # Member 2 misses its first, empty assignment if member 1 rejoins before member 2 has synced.
    told = [each for each in told if each != ("member 2", "is waiting for an assignment and has", [])]
    (_, _, one), (_, _, other) = sorted(told[1:3])
    assert sorted(one + other) == everything and abs(len(one) - len(other)) <= 1
    assert told[3:] == [
        ("member 1", "leaves the group and releases", one),
        ("member 2", "is assigned", everything),
        ("member 2", "leaves the group and releases", everything),
    ]
    return {member: int(handled.replace(",", "")) for member, what, _, handled in said if "leaves" in what}


def check_zookeeper_stage(lines, total, lighter_partitions):
    """Check that the GroupedConsumer stage used the weighted allocator, and return the lines of the first stage."""
    start = next(number for number, line in enumerate(lines) if "to a ZooKeeper group" in line)
    said = [match.groups()[:3] for match in map(SAID.match, lines[start:]) if match]
    assert ("member 1", "leaves the group and releases", lighter_partitions) in said
    assert lines[-1] == "All %s flights were consumed with no duplicates, and the totals match." % total
    return lines[:start - 1]


@pytest.mark.embedded
def test_on_a_cluster_inside_the_process(environment):
    code, lines, err = run(environment, "--flights", "40000", "--partitions", "5", "--session-timeout-ms", "20000")
    assert (code, err) == (0, "")
    lines = check_zookeeper_stage(lines, "40,000", lighter_partitions="2")
    assert lines[-1] == "All 40,000 flights were consumed with no duplicates, and the totals match."
    assert sum(line.endswith(" of 40,000 flights consumed") for line in lines) > 1
    done = [line.split(" 40,000 flights in ")[0] for line in lines if " 40,000 flights in " in line]
    assert done == ["produced", "consumed", "read again as bytes:", "read again as JSON:"]
    assert "40,000 flights" in lines[0] and "5 partitions" in lines[0]
    handled = check_shares(lines, partitions=5)
    assert "member 1 read {member 1:,} and member 2 read {member 2:,}".format(**handled) in lines
    assert sum(handled.values()) == 40000 and handled["member 1"] > 0


@pytest.mark.embedded
def test_on_brokers_that_are_named_and_make_the_topic(environment):
    with embedded_cluster(brokers=2) as cluster:
        code, lines, err = run(environment, "--brokers", cluster.bootstrap, "--flights", "3000")
    assert (code, err) == (0, "")
    assert lines[-1] == "All 3,000 flights were consumed with no duplicates, and the totals match."
    check_shares(lines, partitions=4)


def test_zookeeper_stage_on_named_servers(environment, kiel_cluster, kiel_zookeeper):
    servers = ["--brokers", kiel_cluster.bootstrap, "--zookeeper", kiel_zookeeper.hosts[0]]
    code, lines, err = run(environment, "--flights", "100", "--session-timeout-ms", "60000", *servers)
    assert (code, err) == (0, "")
    check_zookeeper_stage(lines, "100", lighter_partitions="2")


@pytest.mark.embedded
def test_what_was_in_the_topic_before_does_not_count(environment):
    with embedded_cluster() as cluster:
        arguments = ["--brokers", cluster.bootstrap, "--topic", "flights", "--flights", "100"]
        for _ in range(2):
            code, lines, _ = run(environment, *arguments)
            assert (code, lines[-1]) == (0, "All 100 flights were consumed with no duplicates, and the totals match.")


@pytest.mark.embedded
@pytest.mark.parametrize("line", ["flights consumed", "member 2 is "])
def test_ctrl_c_ends_it_cleanly(environment, line):
    with embedded_cluster() as cluster:
        process = start(environment, "--brokers", cluster.bootstrap, "--flights", "30000")
        for said in iter(process.stdout.readline, ""):
            if line in said:
                process.send_signal(signal.SIGINT)
                break
        _, err = process.communicate()
    assert (process.returncode, without_stall_warnings(err)) == (130, "interrupted\n")


def test_a_cluster_that_is_not_there(environment):
    code, lines, err = run(environment, "--brokers", "127.0.0.1:1")
    assert (code, lines) == (1, [])
    assert "127.0.0.1:1" in err
    assert "Traceback" not in err


def test_flights_that_never_came_and_came_twice(monkeypatch, capsys, environment):
    for path in environment.get("PYTHONPATH", "").split(os.pathsep) + [flights.EXAMPLES]:
        monkeypatch.syspath_prepend(path)
    import flight_data
    import flights as demo

    made = demo.Flights("127.0.0.1:1", "flights", total=6)
    made.progress.start()
    for number in (1, 1, 2, 3, 1, 5):
        made.summary.add({"id": number, "carrier": "UA", "arr_delay": number})
    made.progress.add_produced(6)
    made.progress.add_consumed("member 2", 6)
    assert demo.report(made) == 1
    out = capsys.readouterr().out.splitlines()
    assert "2 flights are missing: 0, 4" in out
    assert "1 flights were duplicated: 1" in out
    assert flight_data.airlines()["UA"] == "United Air Lines Inc."


def test_flights_that_came_changed(monkeypatch, capsys, environment):
    for path in environment.get("PYTHONPATH", "").split(os.pathsep) + [flights.EXAMPLES]:
        monkeypatch.syspath_prepend(path)
    import flights as demo

    made = demo.Flights("127.0.0.1:1", "flights", total=2)
    made.progress.start()
    made.progress.add_produced(2)
    made.progress.add_consumed("member 1", 2)
    for number in range(2):
        made.sent.add({"id": number, "carrier": "UA", "arr_delay": number})
        made.summary.add({"id": number, "carrier": "UA", "arr_delay": number * 2})
    assert demo.report(made) == 1
    assert "totals do not match" in capsys.readouterr().out


def test_a_topic_that_the_brokers_refuse(environment, kafka):
    code, _, err = run(environment, "--brokers", kafka.bootstrap[0], "--topic", "not/possible")
    assert code == 1
    assert "INVALID_TOPIC" in err
    assert "Traceback" not in err


def test_on_a_real_kafka(environment, kafka):
    kafka.create_topic("few-flights", partitions=4)
    code, lines, err = run(environment, "--brokers", kafka.bootstrap[0], "--topic", "few-flights", "--flights", "12000")
    assert (code, err) == (0, "")
    assert lines[-1] == "All 12,000 flights were consumed with no duplicates, and the totals match."
    check_shares(lines, partitions=4)


def test_a_topic_of_one_partition_that_a_real_kafka_makes(environment, kafka):
    code, lines, err = run(environment, "--brokers", kafka.bootstrap[0], "--flights", "1000")
    assert (code, err) == (0, "")
    assert lines[-1] == "All 1,000 flights were consumed with no duplicates, and the totals match."
    assert [line.split(" (")[0] for line in lines if line.startswith("member ") and " read " not in line] == [
        "member 1 is assigned partition 0",
        "member 2 joins the group",
        "member 2 is waiting for an assignment and has no partitions",
        "member 1 leaves the group and releases partition 0",
        "member 2 is assigned partition 0",
        "member 2 leaves the group and releases partition 0",
    ]


@pytest.mark.embedded
def test_brokers_that_create_no_topics(environment):
    with embedded_cluster() as cluster:
        cluster.topic_error("flights", "UNKNOWN_TOPIC_OR_PARTITION")
        code, _, err = run(environment, "--brokers", cluster.bootstrap, "--topic", "flights")
    assert code == 1
    assert "do not auto-create topics" in err and "--topic" in err


@pytest.mark.soak
@pytest.mark.timeout(600)
def test_all_flights_on_a_real_kafka(environment, kafka):
    kafka.create_topic("all-flights", partitions=6)
    code, lines, err = run(environment, "--brokers", kafka.bootstrap[0], "--topic", "all-flights")
    assert (code, err) == (0, "")
    assert lines[-1] == "All 336,776 flights were consumed with no duplicates, and the totals match."
    handled = check_shares(lines, partitions=6)
    assert sum(handled.values()) == 336776 and min(handled.values()) > 336776 // 5
    first = next(number for number, line in enumerate(lines) if line.startswith("carrier"))
    assert [line[:48] for line in lines[first + 1:first + 11]] == BUSIEST
