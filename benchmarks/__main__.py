"""Benchmark kiel against other Kafka clients.

    python -m benchmarks                                   everything, in about 15 minutes
    python -m benchmarks --only consume-6 --rounds 1       scenarios whose names have this prefix
    python -m benchmarks --only json --clients kiel,aiokafka

Scenarios and clients are listed in benchmarks/scenarios.py.
"""
import argparse
import sys

from benchmarks import goals, report
from benchmarks.runner import Runner
from benchmarks.scenarios import CLIENTS, SCENARIOS
from tests.support import kafka


def main():
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", metavar="NAME,...", type=_names, default=[""], help="scenario name prefixes")
    parser.add_argument("--clients", metavar="NAME,...", type=_names, default=list(CLIENTS), help="clients to run")
    parser.add_argument("--rounds", type=int, default=3, metavar="N")
    parser.add_argument("--seconds", type=float, default=1.0, metavar="S", help="time limit per measurement")
    parser.add_argument("--records", type=int, metavar="N", help="maximum number of records per topic")
    parser.add_argument("--port", type=int, help="port of a running local broker; benchmark topics are kept")
    parser.add_argument("--save", metavar="FILE", help="save the results for python -m benchmarks.report")
    options = parser.parse_args()
    for name in options.only:
        if not any(scenario.startswith(name) for scenario in SCENARIOS):
            parser.error("no scenario starts with %r; choose from %s" % (name, ", ".join(SCENARIOS)))
    for name in options.clients:
        if name not in CLIENTS:
            parser.error("unknown client %r; choose from %s" % (name, ", ".join(CLIENTS)))
    if options.port:
        return measure(options, options.port)
    with kafka.KafkaServers(jvm=kafka.FAST_JVM) as servers:
        return measure(options, servers.port(1))


def _names(text):
    return text.split(",")


def measure(options, port):
    runner, results = Runner(port, options.seconds, options.records), {}
    print(report.about(report.machine()))
    for scenario in SCENARIOS.values():
        clients = [each for each in scenario.clients if each in options.clients]
        if clients and scenario.name.startswith(tuple(options.only)):
            results[scenario.name] = runner.run(scenario, clients, options.rounds)
            print("\n" + report.text(scenario, results[scenario.name]))
            sys.stdout.flush()
    print("\n" + "\n".join(goals.lines(results)))
    if options.save:
        report.save(options.save, results)
    for scenario, client in runner.failures:
        print("no result: %s, %s" % (scenario, client))
    return 1 if runner.failures else 0


if __name__ == "__main__":
    sys.exit(main())
