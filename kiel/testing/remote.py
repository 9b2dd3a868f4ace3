"""An EmbeddedCluster for other processes: ``python -m kiel.testing`` takes JSON lines on stdin."""
import argparse
import contextlib
import json
import subprocess
import sys

from kiel.exc import ConfigurationError, KielError
from kiel.testing.embedded import EmbeddedCluster

if False:  # Python 2.7 has no typing module.
    from typing import Dict, Iterator, List  # noqa: F401

COMMANDS = (
    "create_topic",
    "delete_topic",
    "delete_records",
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
    options = parser.parse_args(arguments)
    try:
        with EmbeddedCluster(options.brokers) as cluster:
            for topic in options.topic:
                name, _, partitions = topic.partition(":")
                if partitions and not partitions.isdigit():
                    raise ConfigurationError("--topic must have the form NAME[:PARTITIONS], not %s" % topic)
                cluster.create_topic(name, int(partitions or 1))
            _say({"bootstrap": cluster.bootstrap, "brokers": cluster.brokers})
            for line in iter(sys.stdin.readline, ""):
                _say(answer(cluster, line))
    except KeyboardInterrupt:
        return 130
    except (KielError, ValueError) as error:
        parser.exit(1, "%s: %s\n" % (parser.prog, error))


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
    sys.stdout.write(json.dumps(what, sort_keys=True) + "\n")
    sys.stdout.flush()
