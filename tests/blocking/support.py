"""Runs scripts that use a BlockingProducer, and waits for conditions without an event loop."""

import importlib.util
import os
import subprocess
import sys
import tempfile
import textwrap
import threading

from tests.support import needs
from tests.support.embedded import ROOT

# A script calls cluster("broker_down") to call that method in the test's process.
HEADER = """
import os, sys, kiel
from kiel.runtime import exit_wait

def cluster(method):
    print("cluster." + method, flush=True)
    sys.stdin.readline()

BROKERS = %r
producer = kiel.BlockingProducer(BROKERS, linger_ms=100000)
# A busy machine must not cause this warning.
exit_wait.NOTICE_SECONDS = 60
"""


def run_script(brokers, source, prelude="", cluster=None):
    """Run `source` with a module-level producer that lingers until it is flushed. Returns (stdout, stderr)."""
    with tempfile.TemporaryDirectory() as directory, tempfile.TemporaryFile("w+") as log:
        # The children of multiprocessing may import the script.
        path = os.path.join(directory, "script.py")
        with open(path, "w") as script:
            script.write(prelude + HEADER % (brokers,) + textwrap.dedent(source))
        command = [sys.executable, "-W", "ignore", path]
        options = dict(stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True, start_new_session=True)
        printed = ""
        with subprocess.Popen(command, env=dict(os.environ, PYTHONPATH=ROOT), **options) as process:
            timer = threading.Timer(60, os.killpg, (process.pid, 9))
            timer.start()
            for line in process.stdout:
                if line.startswith("cluster."):
                    getattr(cluster, line.strip().split(".")[1])()
                    print(file=process.stdin, flush=True)
                else:
                    printed += line
        timer.cancel()
        log.seek(0)
        logged = log.read()
    assert process.returncode == 0, printed + logged
    return printed, logged


def require(*modules):
    """Unlike ``importorskip``, this imports nothing into the tests' process."""
    for each in modules:
        if importlib.util.find_spec(each) is None:
            needs.missing("%s is not installed" % each)
