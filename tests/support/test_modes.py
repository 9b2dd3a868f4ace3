"""The mode that ``--mode`` names is in effect, and no other."""

import asyncio
import subprocess
import sys

import pytest

from tests.support.loop import on_loop


@pytest.fixture
def mode(request):
    return request.config.getoption("mode")


async def check_running_loop(mode):
    async def finish_at_once():
        pass

    assert type(asyncio.get_running_loop()).__module__.startswith("uvloop") == (mode == "uvloop")
    task = asyncio.create_task(finish_at_once())
    assert task.done() == (mode == "eager-tasks")
    await task


def test_asyncio_run_uses_the_mode(mode):
    asyncio.run(check_running_loop(mode))


@on_loop()
def test_tornado_uses_the_mode(mode):
    yield check_running_loop(mode)


def test_pytest_and_its_child_processes_use_the_import_mode(mode):
    is_lazy = mode == "lazy-imports"
    assert (sys.get_lazy_imports() == "all") == is_lazy
    program = "import sys, colorsys; print('colorsys' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True).strip() == str(not is_lazy)
