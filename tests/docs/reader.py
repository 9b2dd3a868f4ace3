"""Follows a page as a reader would: saves and edits its files, runs its commands and checks their output."""

import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys

from tests.docs import blocks
from tests.support import process
from tests.support.kafka import free_ports
from tests.support.waiting import block_until

CLUSTER_COMMANDS = ("python -m kiel.testing ", "python servers.py")
SERVICE_COMMANDS = ("python app.py", "uvicorn ")
TIMEOUT_SECONDS = 60


def shows(output, expected):
    """Whether the expected lines occur in this order. "..." stands for any text within a line."""
    lines = iter(output.splitlines())
    patterns = [".*".join(map(re.escape, each.split("..."))) for each in expected]
    return all(any(re.fullmatch(pattern, line) for line in lines) for pattern in patterns)


def expect_output(read_output, expected):
    block_until(
        read_output,
        TIMEOUT_SECONDS,
        accept=lambda output: shows(output, expected),
        interval=0.05,
        describe=lambda: "expected %r" % (expected,),
    )


class Reader:
    """The reader's folder and three terminals. They use the tests' own environment."""

    def __init__(self, folder):
        self._directory = folder
        self.cluster = process.Server("tutorial-cluster-")
        self.service = process.Server("tutorial-service-")
        self._shell_state = ["cd " + shlex.quote(str(folder))]
        self._shell_state.append("unset PAYMENTS_BROKERS")
        # Type checkers cannot follow the import hook of an editable installation.
        self._shell_state.append("export PYTHONPATH=" + shlex.quote(blocks.ROOT))
        self._shell_state.append("export PYRIGHT_PYTHON_IGNORE_WARNINGS=1")  # skips its online check for a new version
        self._shell_state.append('export PATH=%s:"$PATH"' % shlex.quote(os.path.dirname(sys.executable)))
        self._earlier_log_length = 0

    def follow(self, language, text):
        steps = {"python": self._save, "diff": self._edit, "console": self._type, "text": self._watch_service}
        steps[language](text)

    def _save(self, text):
        (self._directory / blocks.file_name(text)).write_text(text)

    def _edit(self, text):
        header, body = text.split("\n", 1)
        path = self._directory / header[len("--- ") :]
        for hunk in body.split("@@\n"):
            lines = hunk.splitlines(keepends=True)
            old = "".join(line[1:] for line in lines if line[0] != "+")
            new = "".join(line[1:] for line in lines if line[0] != "-")
            assert path.read_text().count(old) == 1, hunk
            path.write_text(path.read_text().replace(old, new))

    def _watch_service(self, text):
        expect_output(lambda: self.service.log()[self._earlier_log_length :], text.splitlines())

    def _type(self, text):
        for entry in re.split(r"(?m)^(?=\$ |\^C)", text.replace("\\\n", ""))[1:]:
            line, output = entry.split("\n", 1)
            if line == "^C":
                assert self.service.stop(signal.SIGINT) == 0, self.service.log()
                self._watch_service(output)
            else:
                self._enter(line[len("$ ") :], output)

    def _enter(self, command, output):
        if command.startswith(CLUSTER_COMMANDS):
            self.cluster.start(self._in_shell("exec %s" % command))
            expect_output(self.cluster.log, output.splitlines())
        elif command.startswith(SERVICE_COMMANDS):
            assert not self.service.running
            self._earlier_log_length = len(self.service.log())
            self.service.start(self._in_shell("exec " + command))
            self._watch_service(output)
        elif "/health/ready" in command:
            expect_output(lambda: self._run(command), output.splitlines())
        else:
            printed = self._run(command)
            assert shows(printed, output.splitlines()), "%s printed:\n%s" % (command, printed)

    def _in_shell(self, command):
        return ["bash", "-c", " && ".join([*self._shell_state, command])]

    def _run(self, command):
        done = subprocess.run(self._in_shell(command), stdin=subprocess.DEVNULL, capture_output=True, text=True)
        assert done.returncode == 0, "%s:\n%s%s" % (command, done.stdout, done.stderr)
        return done.stdout


def follow_page(page, folder, section=None):
    """Follow the code blocks of a page or of its section in an empty folder, and return the service's log."""
    broker_port, http_port = free_ports(2)
    replacements = {
        "9092": str(broker_port),
        "listen(8888)": 'listen(%d, "127.0.0.1")' % http_port,
        "8888": str(http_port),
        "curl ": "curl --noproxy localhost ",
    }
    placeholder = re.compile("|".join(map(re.escape, replacements)))
    reader = Reader(folder)
    with contextlib.closing(reader.cluster), contextlib.closing(reader.service):
        for language, text in blocks.with_languages(page, section):
            reader.follow(language, placeholder.sub(lambda match: replacements[match[0]], text))
        return reader.service.log()
