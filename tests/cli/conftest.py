import logging
import os

import pytest

from kiel import cli
from tests.support.clients import addresses_of


@pytest.fixture(autouse=True)
def ini(monkeypatch, tmpdir):
    """An empty kiel.ini, which hides the developer's own connection options."""
    for name in ("KIEL_BROKERS", "KIEL_PASSWORD", "KIEL_KEY_PASSWORD", "KIEL_ZOOKEEPER_AUTH"):
        monkeypatch.delenv(name, raising=False)
    path = tmpdir.ensure("kiel.ini")
    monkeypatch.setenv("KIEL_CONFIG", str(path))
    return path


@pytest.fixture(scope="session")
def parser():
    """Building the parser costs more than most commands, so tests share one."""
    return cli.parser()


@pytest.fixture
def kiel_cli(parser, monkeypatch, capfdbinary, caplog, tmpdir):
    """Return a function that runs a command in this process, and returns (exit status, stdout, stderr).

    It takes a cluster (None if the arguments name the brokers), the arguments, and `data` for standard input.
    """
    monkeypatch.setattr(cli, "parser", lambda: parser)
    levels = {None: logging.CRITICAL, "kiel": 0, "kiel.producing.outcomes": 0, "kiel.properties": logging.WARNING}

    def run(cluster, *arguments, **stdin):
        brokers = [] if cluster is None else addresses_of(cluster)
        flags = ["-b", brokers if isinstance(brokers, str) else ",".join(brokers)] if brokers else []
        # Start with the log levels of a new process. caplog restores the originals after the test.
        for name, level in levels.items():
            caplog.set_level(level, name)
        tmpdir.join("stdin").write_binary(stdin.get("data", b""))
        original = os.dup(0)
        with tmpdir.join("stdin").open("rb") as source:
            os.dup2(source.fileno(), 0)
        capfdbinary.readouterr()
        try:
            status = cli.main(flags + [str(each) for each in arguments])
        except SystemExit as error:
            status = error.code
        finally:
            os.dup2(original, 0)
            os.close(original)
        out, err = capfdbinary.readouterr()
        return status, out.decode("utf-8", "surrogateescape"), err.decode("utf-8")

    return run
