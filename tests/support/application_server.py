"""Runs a web server or task queue in child processes."""

import contextlib
import os
import pathlib
import re
import signal
import sys

from tests.support import process
from tests.support.embedded import ROOT
from tests.support.waiting import block_until


class Server:
    """Runs Python with `arguments` in a directory that contains `source` as shop.py."""

    def __init__(self, source, *arguments):
        self._server = process.Server("kiel-workers-")
        self._arguments = arguments
        self._group = None
        self.directory = pathlib.Path(self._server.directory)
        self.log = self._server.log
        (self.directory / "shop.py").write_text(source)

    def start(self, *variables):
        # Gunicorn creates its control socket in one of these directories.
        homes = ["%s=%s" % (name, self.directory) for name in ("HOME", "XDG_RUNTIME_DIR")]
        environment = "PYTHONPATH=" + ROOT, "C_FORCE_ROOT=1", *homes, *variables
        self._server.start(["env", *environment, sys.executable, *self._arguments])
        self.pid = self._group = self._server.pid

    def wait_for(self, find):
        def find_while_running():
            assert self._server.running, self.log()
            return find()

        return block_until(find_while_running, interval=0.01, describe=self.log)

    def stop(self):
        assert self._server.stop() == 0, self.log()
        self.assert_no_errors()
        self._kill_workers()

    def assert_no_errors(self):
        assert not re.search("not acknowledged|may be lost|Traceback", self.log()), self.log()

    def _kill_workers(self):
        if self._group is not None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._group, signal.SIGKILL)
        self._group = None

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._kill_workers()
        self._server.close()
