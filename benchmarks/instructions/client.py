"""The process that runs under valgrind: ``client.py BROKER_TREE ROW=RECORDS ...``, in the directory of a kiel tree.

Cachegrind writes its counts when a process exits, and a forked child inherits them. A child that exits immediately
therefore takes a snapshot, and the difference between two snapshots excludes start-up and warm-up. This program prints
the process id of each snapshot, two per row.
"""

import asyncio
import ctypes
import gc
import os
import random
import sys
from collections.abc import Callable
from typing import Any

from benchmarks.instructions import lockstep

# In virtual time. A row needs a few seconds at most, unless a record or a response never arrives.
TIMEOUT_SECONDS = 30

# Unlike os.fork(), this runs none of the fork handlers of Python and kiel.
_fork = ctypes.PyDLL(None).fork


def snapshot() -> None:
    pid = _fork()
    if pid == 0:
        os._exit(0)
    if pid < 0:
        raise OSError("cannot fork a process for the snapshot")
    os.waitpid(pid, 0)
    print(pid, flush=True)


def run_row(workload: Any, count: int, broker_tree: str, mark: Callable[[], None] = snapshot) -> None:
    random.seed(0)
    broker = lockstep.BrokerProcess(broker_tree)
    try:
        loop = lockstep.new_event_loop(broker.take_turn, skips_time=True)
        loop.run_until_complete(asyncio.wait_for(workload(broker, count, mark), TIMEOUT_SECONDS))
    finally:
        broker.close()


def main(broker_tree: str, *rows: str) -> None:
    lockstep.CLOCK.install()
    import kiel
    from benchmarks.instructions.workloads import WORKLOADS
    from kiel.protocol import records

    if not os.path.samefile(os.path.dirname(kiel.__file__), "kiel") or records.implementation != "compiled":
        sys.exit(f"Expected the compiled kiel in {os.getcwd()}, but got {kiel.__file__} ({records.implementation}).")
    # kiel imports its clients on first use.
    kiel.Producer, kiel.ManagedConsumer
    # Otherwise a full collection of the imported modules could fall within a row in only one of two commits.
    gc.collect()
    gc.freeze()
    for row in rows:
        name, count = row.split("=")
        # Each row has its own process, so that it does not depend on the rows before it.
        pid = os.fork()
        if pid == 0:
            run_row(WORKLOADS[name], int(count), broker_tree)
            os._exit(0)
        if os.waitpid(pid, 0)[1]:
            sys.exit(f"The row {name} failed.")


if __name__ == "__main__":
    main(*sys.argv[1:])
