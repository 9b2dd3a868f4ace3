"""An EmbeddedCluster for other processes: ``python -m kiel.testing`` takes JSON lines on stdin."""
import argparse
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from typing import TYPE_CHECKING

from kiel.exc import ConfigurationError, KielError
from kiel.runtime.signals import STOP_SIGNALS
from kiel.testing.embedded import EmbeddedCluster
from kiel.testing.state.broker_configs import parse_assignments

if TYPE_CHECKING:
    from typing import Dict, Iterator, List  # noqa: F401

COMMANDS = (
    "create_topic",
    "delete_topic",
    "delete_records",
    "compact",
    "topic_error",
    "set_leader",
    "broker_down",
    "broker_up",
    "set_rtt",
    "set_coordinator",
    "push_errors",
    "clear_errors",
    "api_versions",
    "set_api_versions",
    "track_requests",
    "clear_requests",
    "requests",
    "produce",
    "produce_many",
    "values",
    "wait_until_caught_up",
)


def answer(cluster, line):
    """What to answer to one line: {"result": ...} or {"error": the class's name, "message": ...}."""
    try:
        command = json.loads(line)
        if not isinstance(command, dict) or command.get("call") not in COMMANDS:
            raise ConfigurationError(
                'invalid command; expected JSON such as {"call": "create_topic", "args": ["events", 3]}, '
                "with one of these calls: " + ", ".join(sorted(COMMANDS))
            )
        method = getattr(cluster, command["call"])
        return {"result": method(*command.get("args", []), **command.get("kwargs", {}))}
    except (KielError, TypeError, ValueError) as error:
        return {"error": type(error).__name__, "message": str(error)}


def main(arguments=None):
    """Run an in-memory Kafka cluster until stdin closes. Read commands from stdin, one JSON object per line."""
    parser = argparse.ArgumentParser(prog="python -m kiel.testing", description=main.__doc__)
    parser.add_argument("--brokers", type=int, default=1, metavar="N", help="number of brokers (default: 1)")
    parser.add_argument(
        "--topic", action="append", default=[], metavar="NAME[:PARTITIONS]", help="topic to create; repeatable"
    )
    parser.add_argument(
        "--port", type=int, default=0, help="port of broker 1; other brokers use the next ones (default: free ports)"
    )
    parser.add_argument(
        "--config", action="append", default=[], metavar="NAME=VALUE",
        help="broker config, such as num.partitions=2; repeatable",
    )
    parser.add_argument(
        "--no-stdin", action="store_true", help="do not read stdin, and keep running until SIGTERM or SIGINT"
    )
    options = parser.parse_args(arguments)
    try:
        configs = parse_assignments(options.config, "--config")
        with EmbeddedCluster(options.brokers, configs=configs, port=options.port) as cluster:
            for topic in options.topic:
                name, _, partitions = topic.partition(":")
                if partitions and not partitions.isdigit():
                    raise ConfigurationError("--topic must have the form NAME[:PARTITIONS], not %s" % topic)
                cluster.create_topic(name, int(partitions or 1))
            addresses = {"bootstrap": cluster.bootstrap, "brokers": cluster.brokers}
            if options.no_stdin:
                _serve_until_stopped(addresses)
            else:
                _say(addresses)
                for line in iter(sys.stdin.readline, "") if sys.stdin else ():
                    _say(answer(cluster, line))
                if not sys.stdin or os.path.samestat(os.fstat(sys.stdin.fileno()), os.stat(os.devnull)):
                    parser.exit(0, "%s: stdin is empty, so the cluster stops; use --no-stdin\n" % parser.prog)
    except KeyboardInterrupt:
        return 130
    except (KielError, ValueError, EnvironmentError) as error:
        parser.exit(1, "%s: %s\n" % (parser.prog, error))


def _serve_until_stopped(addresses):
    # type: (Dict[str, object]) -> None
    """Print the addresses once the signal handlers are installed, and wait for a signal."""
    received = []
    for number in STOP_SIGNALS:
        signal.signal(number, lambda number, frame: received.append(number))
    _say(addresses)
    # A signal that reaches the brokers' thread does not interrupt a wait in this one.
    while not received:
        time.sleep(0.1)
    for number in STOP_SIGNALS:
        # The interpreter removes handlers while it exits, and a repeated signal would then kill the process.
        signal.signal(number, signal.SIG_IGN)


@contextlib.contextmanager
def spawn(topics):
    # type: (Dict[str, int]) -> Iterator[List[str]]
    """Run a cluster with {topic: partitions} in a child process, and yield its brokers.

    Benchmarks use this so that the brokers do not compete for the client's interpreter.
    """
    command = [sys.executable, "-m", "kiel.testing"] + ["--topic=%s:%d" % topic for topic in topics.items()]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, universal_newlines=True)
    try:
        line = process.stdout.readline()
        if not line:
            raise KielError("the standalone cluster did not start; see its error output")
        yield json.loads(line)["brokers"]
    finally:
        process.communicate()


def _say(what):
    if sys.stdout is not None:
        sys.stdout.write(json.dumps(what, sort_keys=True) + "\n")
        sys.stdout.flush()
