"""Benchmark kiel against other Kafka clients.

    python -m benchmarks                                   all published figures
    python -m benchmarks --only service --rounds 1         one scenario, or all whose names have a prefix
    python -m benchmarks --only tls --clients kiel,aiokafka

Scenarios and clients are listed in benchmarks/scenarios.py. --only also accepts the modules in benchmarks/suites.
The output ends with kiel's goals. The exit status is 1 if kiel raises an error in a scenario or the setup fails, but
not for a missed goal or a timeout.
"""
import argparse
import contextlib
import math
import sys
import time

from benchmarks import benchmark_broker, figures, goals, provenance, python_build, report, suites
from benchmarks.instructions.builds import BenchmarkError
from benchmarks.runner import Runner
from benchmarks.scenarios import CLIENTS, SCENARIOS
from tests.support.zookeeper import ZooKeeperServer

NAMES = list(SCENARIOS) + suites.NAMES
DEFAULT = list(SCENARIOS) + suites.PUBLISHED


def main(arguments=None):
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", metavar="NAME,...", type=_scenarios, default=DEFAULT, help="names or prefixes")
    parser.add_argument("--clients", metavar="NAME,...", type=_clients, default=list(CLIENTS), help="clients to run")
    parser.add_argument("--rounds", type=int, default=figures.RUNS, metavar="N")
    parser.add_argument("--seconds", type=float, default=figures.RUN_SECONDS, metavar="S", help="length of a run")
    parser.add_argument("--minutes", type=float, metavar="M", help="time limit for repetitions (default: none)")
    parser.add_argument("--records", type=int, metavar="N", help="maximum number of records per topic")
    parser.add_argument("--smoke", action="store_true", help="one tiny round, to check that the scenarios run")
    parser.add_argument("--port", type=int, help="port of a running local broker; benchmark topics are kept")
    parser.add_argument("--save", metavar="FILE", help="merge the results into this file")
    parser.add_argument("--publish", action="store_true", help="update the documentation from the --save file")
    options = parser.parse_args(arguments)
    if options.publish and not options.save:
        parser.error("--publish requires --save")
    if options.seconds <= 0:
        parser.error("--seconds must be positive")
    if options.publish and (options.smoke or options.seconds < figures.RUN_SECONDS):
        parser.error("--publish requires runs of at least %d seconds" % figures.RUN_SECONDS)
    deadline = time.monotonic() + 60 * (options.minutes or math.inf)
    with contextlib.ExitStack() as servers:
        if options.port:
            kafka = benchmark_broker.BenchmarkBroker({"plain": options.port})
        else:
            kafka = servers.enter_context(benchmark_broker.start())
        needs_zookeeper = any(SCENARIOS[name].job.get("grouped") for name in options.only if name in SCENARIOS)
        zookeeper = servers.enter_context(ZooKeeperServer()).address if needs_zookeeper else None
        return measure(options, Runner(kafka, options.seconds, options.records, options.smoke, zookeeper), deadline)


def _scenarios(text):
    selected = []
    for name in text.split(","):
        matches = [name] if name in NAMES else [each for each in NAMES if each.startswith(name)]
        if not matches:
            raise argparse.ArgumentTypeError("no scenario starts with %r; choose from %s" % (name, ", ".join(NAMES)))
        selected += matches
    return [name for name in NAMES if name in selected]


def _clients(text):
    for name in text.split(","):
        if name not in CLIENTS:
            raise argparse.ArgumentTypeError("unknown client %r; choose from %s" % (name, ", ".join(CLIENTS)))
    return text.split(",")


def measure(options, runner, deadline):
    """Run the replicated scenarios first, because their brokers would disturb the others."""
    machine = report.machine()
    print(provenance.about(machine), flush=True)
    if not python_build.is_optimized():
        print(python_build.WARNING, file=sys.stderr)
    replicated = [name for name in options.only if name in SCENARIOS and SCENARIOS[name].job.get("replicated")]
    if replicated:
        with runner.cluster():
            _run_rounds(replicated, options, runner, machine, deadline)
    _run_rounds([name for name in options.only if name not in replicated], options, runner, machine, deadline)
    if options.publish:
        report.publish(options.save)
    for name, clients in runner.results.items():
        print("\n" + report.text(SCENARIOS[name], clients))
    for suite in filter(None, runner.suites.values()):
        print("\n" + report.suite_text(suite))
    print("\n" + "\n".join(goals.lines(runner.results)))
    for failure in runner.failures:
        print("no result: %s, %s" % failure)
    return 1 if runner.is_broken else 0


def _run_rounds(names, options, runner, machine, deadline):
    """Run the first round of everything before any repetition, and save after each scenario."""
    for number in range(1 if options.smoke else options.rounds):
        for name in names:
            began = time.monotonic()
            if number and name not in SCENARIOS:
                continue
            if number and began > deadline:
                print("round %d of %s: skipped, because --minutes has passed" % (number + 1, name), file=sys.stderr)
                continue
            if name in SCENARIOS:
                runner.run(SCENARIOS[name], options.clients, number)
            else:
                runner.run_suite(name)
            print("round %d of %s: %.1f s" % (number + 1, name, time.monotonic() - began), file=sys.stderr)
            if options.save:
                report.save(options.save, machine, runner.results, runner.suites)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except BenchmarkError as error:
        sys.exit(str(error))
