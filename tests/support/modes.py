"""Runs tests under uvloop, eager tasks or lazy imports: ``pytest --mode NAME``.

Without paths, pytest runs the mode's sample. The two event-loop modes apply to every new loop of pytest's process.
Lazy imports also apply to child processes, and require PYTHON_LAZY_IMPORTS=all and ``--assert=plain``.
"""

import asyncio
import os

import pytest
lazy import uvloop

# Whole clients in real time, on the embedded cluster and on real Kafka with ZooKeeper
REAL_TIME = [
    "tests/support/test_modes.py",
    "tests/shutdown/test_shut_down.py",
    "tests/docs/test_guide_failures.py",
    "tests/testing/scenarios/test_order_service.py",
    "tests/kafka/test_kiel_0_9_api.py",
    "tests/kafka/test_producing.py",
    "tests/kafka/test_processing.py::test_zookeeper_group_processes_each_record_once_across_rebalance",
]
# The sample of make test in the areas that run the application's handlers
HANDLERS = ["tests/handlers/loop", "tests/clients/lifecycle", "tests/handlers"]
# Services and commands that import kiel in a process of their own
CHILD_PROCESSES = ["tests/shutdown/test_hosts.py", "tests/shutdown/test_tornado_app.py", "tests/test_portability.py"]
SAMPLES = {
    "uvloop": REAL_TIME,
    "eager-tasks": REAL_TIME + HANDLERS,
    "lazy-imports": REAL_TIME + CHILD_PROCESSES,
}
NAMES = list(SAMPLES)

_new_default_loop = asyncio.new_event_loop


def _new_eager_loop() -> asyncio.AbstractEventLoop:
    loop = _new_default_loop()
    loop.set_task_factory(asyncio.eager_task_factory)
    return loop


def _is_in_sample(item: pytest.Item) -> bool:
    if item.get_closest_marker("release"):
        return False
    return not item.nodeid.startswith(tuple(HANDLERS)) or item.get_closest_marker("sample") is not None


class Mode:
    """The pytest plugin of one mode."""

    def __init__(self, name: str) -> None:
        self._name = name

    def pytest_configure(self, config: pytest.Config) -> None:
        if self._name == "lazy-imports":
            if os.environ.get("PYTHON_LAZY_IMPORTS") != "all":
                raise pytest.UsageError("--mode lazy-imports requires PYTHON_LAZY_IMPORTS=all")
        else:
            # Tornado calls the function by its first name, and asyncio.run() by its second.
            new_loop = uvloop.new_event_loop if self._name == "uvloop" else _new_eager_loop
            asyncio.new_event_loop = asyncio.events.new_event_loop = new_loop
        if config.args_source is pytest.Config.ArgsSource.TESTPATHS:
            config.args = SAMPLES[self._name]

    # This needs the markers that conftest.py adds.
    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        omitted = set()
        if config.args_source is pytest.Config.ArgsSource.TESTPATHS:
            omitted.update(item for item in items if not _is_in_sample(item))
        if self._name == "uvloop":
            # The virtual clock replaces Python's selector and clock, and uvloop uses neither.
            omitted.update(item for item in items if item.get_closest_marker("virtual_time"))
        config.hook.pytest_deselected(items=list(omitted))
        items[:] = [item for item in items if item not in omitted]
