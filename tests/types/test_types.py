"""The stubs, which editors and type checkers read, must match the implementation."""

import importlib
import os
import subprocess
import sys

import pytest

import kiel
from tests.docs import blocks

HERE = os.path.dirname(os.path.abspath(__file__))
CONFIG = os.path.join(HERE, "mypy.ini")
REQUIRED_ARGUMENTS = {
    "Producer": ["brokers"],
    "SingleConsumer": ["brokers"],
    "ManagedConsumer": ["brokers", "group"],
    "GroupedConsumer": ["brokers", "group", "zk_hosts"],
    "ShareConsumer": ["brokers", "group"],
    "Admin": ["brokers"],
    "BlockingProducer": ["brokers"],
    "Table": ["brokers", "topic"],
}
# {class: (the client to which it passes settings, the settings that it refuses)}
WRAPPERS = {
    kiel.BlockingProducer: (kiel.Producer, {"transactional_id", "transaction_timeout_ms"}),
    kiel.Table: (kiel.SingleConsumer, {"partitions", "auto_offset_reset", "out_of_range_reset", "on_error"}),
}

pytestmark = pytest.mark.slow


def run(module, arguments, cache):
    """Run a mypy module and return its exit code and output."""
    environment = dict(os.environ, MYPYPATH=blocks.ROOT, MYPY_CACHE_DIR=str(cache))
    done = subprocess.run(
        [sys.executable, "-m", module] + arguments, cwd=str(cache), env=environment, capture_output=True, text=True
    )
    return done.returncode, done.stdout + done.stderr


def settings_program():
    """Return a program that passes every entry of SETTINGS to its clients, and reads those that are attributes."""
    lines = ["from typing import Any", "import kiel", "value: Any"]
    for name, required in REQUIRED_ARGUMENTS.items():
        kind = getattr(kiel, name)
        client = kind(**dict.fromkeys(required, "localhost"))
        inner, refused = WRAPPERS.get(kind, (kind, set()))
        modules = [importlib.import_module(base.__module__) for base in inner.__mro__]
        declared = sorted({each.name for module in modules for each in getattr(module, "SETTINGS", ())} - refused)
        assert "client_id" in declared
        arguments = ", ".join(f"{each}=value" for each in sorted({*required, *declared}))
        lines.append(f"{name.lower()} = kiel.{name}({arguments})")
        lines += [f"{name.lower()}.{each}" for each in declared if hasattr(client, each)]
        # The lines above would prove nothing if every name were accepted.
        lines.append(f"kiel.{name}({arguments}, unknown=value)  # type: ignore[call-arg]")
        lines.append(f"{name.lower()}.unknown  # type: ignore[attr-defined]")
    return "\n".join(lines)


def test_mypy_knows_every_setting_infers_record_types_and_rejects_invalid_calls(tmp_path):
    (tmp_path / "all_settings.py").write_text(settings_program())
    programs = [os.path.join(HERE, name) for name in ("program.py", "headers_and_records.py", "import_paths.py")]
    code, output = run("mypy", ["--config-file", CONFIG, "all_settings.py"] + programs, tmp_path)
    assert code == 0, output


def test_stub_matches_runtime_names_signatures_and_defaults(tmp_path):
    allowed = ["--allowlist", os.path.join(HERE, "stubtest.txt")]
    code, output = run("mypy.stubtest", ["kiel", "--concise", "--mypy-config-file", CONFIG] + allowed, tmp_path)
    assert code == 0, output
