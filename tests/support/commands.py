"""The commands of ``python -m kiel``, as a shell runs them: a process of their own, with pipes."""

import asyncio
import io
import logging
import os
import signal
import subprocess
import sys
import time

from kiel import Producer, cli
from tests.support.clients import addresses_of
from tests.support.embedded import ROOT

# What it would take from the machine's own settings
OWN = ("KIEL_BROKERS", "KIEL_CONFIG", "KIEL_PASSWORD")


def hears_of_ctrl_c():
    """For a process that begins: what a shell starts in the background ignores SIGINT, and so do its children."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def line_of(cluster, command, *arguments):
    """The command line, with the cluster's brokers."""
    brokers = addresses_of(cluster)
    named = brokers if isinstance(brokers, str) else ",".join(brokers)
    return [sys.executable, "-m", "kiel", command, "--brokers", named] + [str(each) for each in arguments]


def environment(home, **more):
    """The process's own, with a home directory (and so a config file) of its own."""
    own = {name: value for name, value in os.environ.items() if name not in OWN}
    return dict(own, HOME=str(home), PYTHONPATH=ROOT, **more)


def run(home, line, **more):
    """Run it to its end: (exit status, stdout, stderr as text)."""
    ended = subprocess.run(
        line,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        stdin=subprocess.DEVNULL,
        timeout=60,
        env=environment(home, **more),
    )
    return ended.returncode, ended.stdout, ended.stderr.decode()


def typist(cluster, monkeypatch, capsys, caplog):
    """A function that runs a command as typed, in this process: (exit status, what it prints on stdout, on stderr)."""
    monkeypatch.setenv("KIEL_BROKERS", cluster.bootstrap[0])
    monkeypatch.setattr("sys.stdin", io.StringIO(""))
    # "produce" tells of failures itself, and silences this logger for the rest of its process: caplog puts that back.
    caplog.set_level(logging.NOTSET, "kiel.producing.outcomes")

    def run(line):
        status = cli.main(line.split())
        told = capsys.readouterr()
        return status, told.out, told.err

    return run


def begin(home, line):
    """Start it: a Popen with pipes."""
    return subprocess.Popen(
        line,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        stdin=subprocess.DEVNULL,
        env=environment(home),
        preexec_fn=hears_of_ctrl_c,
    )


def fill(cluster, topic, records):
    """Produce dicts of produce()'s arguments, in order, with raw values under "message"."""

    async def main():
        async with Producer(addresses_of(cluster), serializer=bytes) as producer:
            await asyncio.gather(*[producer.produce(topic, **dict({"partition": 0}, **each)) for each in records])

    asyncio.run(main())


def eventually(condition):
    """Poll until `condition` holds. Brokers apply a change shortly after they acknowledge it."""
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition did not hold within a minute"
        time.sleep(0.2)
