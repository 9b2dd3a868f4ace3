"""Replaces every source of nondeterminism in the process for the duration of a run.

String hashes are the exception: ``command_line`` restarts the interpreter with a fixed PYTHONHASHSEED.
"""

import asyncio
import contextlib
import functools
import gc
import importlib
import pkgutil
import random
import socket
import sys
import threading
import time
import uuid

from kiel import tracing
from kiel.clients.consumer import BaseConsumer
from kiel.runtime import clock

WALL_CLOCK_START = 1700000000.0
# Their objects live no longer than a run, and may be members of sets.
STATEFUL_PACKAGES = "clients cluster connection consuming coordination handlers producing serde share table".split()
STATEFUL_PACKAGES += ["runtime", "testing.state"]
# This thread only observes the event loop, in real time.
WATCHDOG = "kiel-watchdog"

_INHERITED = object()


class OrderedFuture(asyncio.Future):
    """A Future whose hash can be replaced. That of the built-in class cannot."""


@functools.cache
def _hashed_by_address():
    """Return the classes whose instances a set orders by memory address, and the modules that create Futures."""
    modules = []
    for name in STATEFUL_PACKAGES:
        package = importlib.import_module(f"kiel.{name}")
        found = pkgutil.walk_packages(package.__path__, f"kiel.{name}.")
        modules += [package] + [importlib.import_module(each.name) for each in found]
    classes = [
        value
        for module in modules
        for value in vars(module).values()
        if isinstance(value, type) and value.__module__ == module.__name__ and value.__hash__ is object.__hash__
    ]
    creators = [
        module
        for name, module in list(sys.modules.items())
        if (name.startswith("kiel.") or name == "tornado.gen") and vars(module).get("Future") is asyncio.Future
    ]
    return [*dict.fromkeys(classes), OrderedFuture], creators


def _start_thread(thread):
    if thread.name != WATCHDOG:
        raise RuntimeError(f"the simulation cannot run thread {thread.name} deterministically")


@contextlib.contextmanager
def _patched(replacements):
    originals = [(owner, name, vars(owner).get(name, _INHERITED)) for owner, name, _ in replacements]
    for owner, name, value in replacements:
        setattr(owner, name, value)
    try:
        yield
    finally:
        for owner, name, value in reversed(originals):
            if value is _INHERITED:
                delattr(owner, name)
            else:
                setattr(owner, name, value)


@contextlib.contextmanager
def deterministic(seed, loop, create_socket, reading_seconds):
    """Derive time, random numbers, sockets and set order from the arguments, and suspend garbage collection.

    Each reading of kiel's clock takes `reading_seconds`, so that work in time slices is sometimes interrupted.
    """
    serials = {}
    hashed = []

    def serial_hash(instance):
        try:
            return serials[id(instance)]
        except KeyError:
            # The instance stays alive, so that no other object gets its address.
            hashed.append(instance)
            return serials.setdefault(id(instance), len(serials))

    def read_clock():
        loop.selector.now += reading_seconds
        return loop.selector.now

    classes, creators = _hashed_by_address()
    replacements = [
        (clock, "now", read_clock),
        (BaseConsumer, "_slice_clock", staticmethod(read_clock)),
        (time, "monotonic", loop.time),
        (time, "time", lambda: WALL_CLOCK_START + loop.wall_clock_offset + loop.selector.now),
        (uuid, "uuid4", lambda: uuid.UUID(int=random.getrandbits(128), version=4)),
        (socket, "socket", create_socket),
        # An earlier run may have imported OpenTelemetry.
        (tracing, "api", lambda: None),
        (threading.Thread, "start", _start_thread),
    ]
    replacements += [(each, "__hash__", serial_hash) for each in classes]
    replacements += [(each, "Future", OrderedFuture) for each in creators]
    random_state = random.getstate()
    random.seed(seed)
    gc.disable()
    try:
        with _patched(replacements):
            yield
    finally:
        gc.enable()
        random.setstate(random_state)
