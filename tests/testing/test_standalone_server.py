"""``python -m kiel.testing`` as a development server: fixed ports, no stdin, and signals."""

import json
import os
import signal
import subprocess
import sys
import time

import pytest

from kiel.exc import ConfigurationError, KielError
from kiel.testing import EmbeddedCluster, remote
from tests.support.embedded import ROOT
from tests.support.kafka import free_ports
from tests.testing.wire import Wire

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


def consecutive_ports():
    """Return the first of two free ports."""
    seen = set()
    while True:
        (port,) = free_ports(1)
        seen.add(port)
        for first in port - 1, port:
            if seen.issuperset([first, first + 1]):
                return first


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_serves_without_stdin_until_a_signal(number):
    port = consecutive_ports()
    command = [
        sys.executable,
        "-m",
        "kiel.testing",
        "--no-stdin",
        "--brokers=2",
        "--port=%d" % port,
        "--topic=events:3",
    ]
    with open(os.devnull) as nothing:
        process = subprocess.Popen(command, stdin=nothing, stdout=subprocess.PIPE, stderr=subprocess.PIPE, cwd=ROOT)
    try:
        brokers = json.loads(process.stdout.readline().decode("ascii"))["brokers"]
        assert brokers == ["127.0.0.1:%d" % each for each in (port, port + 1)]
        with Wire(brokers[1]) as wire:
            assert len(wire.metadata("events").topics[0].partitions) == 3
    finally:
        process.send_signal(number)
        output = process.communicate()
    assert (process.returncode, output) == (0, (b"", b""))


@pytest.mark.parametrize("redirection", ["</dev/null", "<&-", "</dev/null >&-"])
def test_exit_for_lack_of_stdin_names_the_flag(redirection):
    command = ["sh", "-c", '"$0" -m kiel.testing ' + redirection, sys.executable]
    output = subprocess.check_output(command, stderr=subprocess.STDOUT, cwd=ROOT)
    assert output.endswith(b"use --no-stdin\n") and b"Traceback" not in output


def test_repeated_signals_still_exit_with_status_0():
    process = subprocess.Popen([sys.executable, "-m", "kiel.testing", "--no-stdin"], stdout=subprocess.PIPE, cwd=ROOT)
    process.stdout.readline()
    while process.poll() is None:
        process.send_signal(signal.SIGTERM)
        time.sleep(0.001)
    process.stdout.close()
    assert process.returncode == 0


def test_busy_port_is_named_and_the_others_are_released(capsys):
    port = consecutive_ports()
    with EmbeddedCluster(port=port + 1):
        with pytest.raises(KielError, match="broker 2 cannot listen on 127.0.0.1:%d: .* choose another" % (port + 1)):
            EmbeddedCluster(2, port=port)
        with pytest.raises(SystemExit) as caught:
            remote.main(["--port", str(port + 1)])
        assert caught.value.code == 1 and "127.0.0.1:%d" % (port + 1) in capsys.readouterr().err
    with EmbeddedCluster(2, port=port) as cluster:
        assert cluster.brokers[0] == "127.0.0.1:%d" % port


@pytest.mark.parametrize("port", [-1, 65535, "9092"])
def test_invalid_port_is_refused(port):
    with pytest.raises(ConfigurationError, match="port"):
        EmbeddedCluster(2, port=port)
