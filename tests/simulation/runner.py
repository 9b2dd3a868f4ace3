"""Runs one seed: starts its workload and faults, then checks the history and looks for leaks."""

import asyncio
import contextlib
import functools
import gc
import logging
import random
import sys
import traceback

from kiel import KielError
from tests.simulation import automatic_pacing, checks, faults
from tests.simulation.determinism import deterministic
from tests.simulation.history import History
from tests.simulation.network import Network
from tests.simulation.process import InjectedFailure
from tests.simulation.settings import choose
from tests.simulation.virtual_loop import BusyLoopError, VirtualLoop
from tests.simulation.workloads import WORKLOADS
from tests.simulation.world import World

# Every application must have finished this long after the faults.
FINISH_SECONDS = 400
# Callbacks that close() has already scheduled get this long to run.
SETTLE_SECONDS = 0.01
LOGGERS = ("kiel", "tornado", "asyncio")
PROCESS_LOGGER = "kiel.handlers.process.base_runner"


def _is_failed_dead_letter(error):
    """A loop logs a write that an outage has failed like a failure of its handler."""
    return "writing its dead letter failed" in str(error) and isinstance(error.__cause__, KielError)


class HistoryHandler(logging.Handler):
    """Adds kiel's log lines to the history. A logged exception, or a line from Tornado or asyncio, is a violation."""

    def __init__(self, history):
        super().__init__()
        self._history = history

    def emit(self, record):
        has_traceback = record.exc_info and not isinstance(record.exc_info[1], InjectedFailure)
        if record.name == PROCESS_LOGGER and "the handler failed for" in record.getMessage():
            # The traceback is that of the workload's handler.
            has_traceback = False
        if has_traceback and _is_failed_dead_letter(record.exc_info[1]):
            has_traceback = False
        if has_traceback or not record.name.startswith("kiel"):
            self._history.violate("exception logged", self.format(record))
        else:
            self._history.log("log", record.getMessage(), is_routine=record.levelno < logging.WARNING)


@contextlib.contextmanager
def _logging_to(history):
    handler = HistoryHandler(history)
    unraisable_hook = sys.unraisablehook
    sys.unraisablehook = lambda raised: history.violate("exception logged", f"{raised.object}: {raised.exc_value!r}")
    for name in LOGGERS:
        logging.getLogger(name).addHandler(handler)
    try:
        yield
    finally:
        sys.unraisablehook = unraisable_hook
        for name in LOGGERS:
            logging.getLogger(name).removeHandler(handler)


def simulate(seed, settings=None):
    """Return the History of a run. Its ``violations`` are empty if every guarantee held."""
    history = History(settings or choose(seed))
    with _logging_to(history):
        _run_loop(seed, history)
        # A Future logs an exception that nobody retrieved only when it is garbage collected.
        gc.collect()
    if not history.has_stopped_early:
        history.violations[:0] = checks.check(history)
    return history


def _run_loop(seed, history):
    settings = history.settings
    loop = VirtualLoop()
    history.now = loop.time
    source = random.Random(f"{seed} network")
    network = Network(loop, source, settings.latency, settings.send_buffer_bytes, settings.fault_seconds)
    with deterministic(seed, loop, network.create_socket, settings.clock_reading_seconds):
        try:
            loop.run_until_complete(_run_world(seed, history, network))
        except BusyLoopError as error:
            history.stop_early("busy loop", str(error))
        finally:
            loop.close()
            history.now = functools.partial(float, loop.time())


async def _run_world(seed, history, network):
    world = World(seed, history, network)
    tasks = [asyncio.ensure_future(faults.repeat(world, name)) for name in world.settings.faults]
    tasks.append(asyncio.ensure_future(_run_workload(world)))
    try:
        done, pending = await asyncio.wait(
            tasks, timeout=world.faults_end_at + FINISH_SECONDS, return_when=asyncio.FIRST_EXCEPTION
        )
        errors = [task.exception() for task in tasks if task in done and task.exception()]
        for error in errors:
            text = "".join(traceback.format_exception(type(error), error, error.__traceback__))
            history.stop_early("unexpected error", text)
        if pending:
            stuck = [process.name for process in world.processes if not process.task.done()]
            history.stop_early("stuck", f"{', '.join(stuck)} did not finish within {FINISH_SECONDS} s after the faults")
        if not pending:
            await asyncio.sleep(SETTLE_SECONDS)
            _check_leaks(world)
    finally:
        history.logs = world.cluster.read_logs()
        world.cluster.shut_down()


async def _run_workload(world):
    with automatic_pacing.for_light_traffic(world):
        await WORKLOADS[world.settings.workload].run(world)
        await asyncio.gather(*(process.task for process in world.processes))


def _check_leaks(world):
    for sock in world.network.loop.selector.sockets.values():
        world.history.violate("leaked socket", f"{sock.process.name}#{sock.number} is open after close()")
    for process in world.processes:
        for timer in process.timers:
            if not timer.cancelled() and timer.when() > world.now():
                world.history.violate("leaked timer", f"{process.name} has {timer!r} after close()")
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        world.history.violate("leaked task", f"{task!r} runs after close()")
