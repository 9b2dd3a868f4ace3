"""One measurement, in a process of its own, which prints the result: ``python -m benchmarks.measure JOB``.

JOB and the result are objects in JSON; what is in them is said in benchmarks/scenarios.py.
"""
import time

BEGAN = time.perf_counter()

import asyncio  # noqa: E402
import importlib  # noqa: E402
import inspect  # noqa: E402
import json  # noqa: E402
import os  # noqa: E402
import pkgutil  # noqa: E402
import sys  # noqa: E402
import types  # noqa: E402

from benchmarks.meter import Meter  # noqa: E402

# Only Linux has it.
STATUS = "/proc/self/status"
# A busy event loop is free for this long at a time.
UNBLOCKED_SECONDS = 0.001


def main(job):
    """The result of a job."""
    if job.loads:
        job.loads = pkgutil.resolve_name(job.loads)
    began = time.perf_counter()
    client = importlib.import_module("%s.%s" % (job.package, job.module))
    result = {"import_ms": 1000 * (time.perf_counter() - began)}
    if job.work is None:
        return result
    meter = Meter(job.total, job.seconds, job.value.encode("ascii"), job.warm_up)
    work = getattr(client, job.work)
    if job.beside_web:
        from benchmarks import web

        asyncio.run(web.beside(_await_passes(work, job, meter), result))
    elif inspect.iscoroutinefunction(work):
        asyncio.run(_await_passes(work, job, meter))
    else:
        for _ in meter.passes():
            work(_with_new_group(job), meter)
    if meter.first_at is not None:
        result["first_record_ms"] = 1000 * (meter.first_at - BEGAN)
    result.update(meter.result())
    if os.path.exists(STATUS):
        result["peak_mib"] = _peak_mib()
    return {name: round(value, 3) for name, value in result.items()}


async def _await_passes(work, job, meter):
    if job.blocked_ms:
        _block_repeatedly(job.blocked_ms / 1000)
    for _ in meter.passes():
        await work(_with_new_group(job), meter)


def _block_repeatedly(seconds):
    """Imitate request handlers. They sleep instead of computing, so that their work is not counted as CPU time."""
    time.sleep(seconds)
    asyncio.get_running_loop().call_later(UNBLOCKED_SECONDS, _block_repeatedly, seconds)


def _with_new_group(job):
    """Return the job with a consumer group that has no committed offsets."""
    if job.group is None:
        return job
    return types.SimpleNamespace(**dict(vars(job), group="%s-%s" % (job.group, os.urandom(8).hex())))


def _peak_mib():
    """The most memory that this process had. What getrusage says of it counts the process that started this one too."""
    with open(STATUS) as status:
        (line,) = [line for line in status if line.startswith("VmHWM:")]
    return int(line.split()[1]) / 1024


if __name__ == "__main__":
    print(json.dumps(main(types.SimpleNamespace(**json.loads(sys.argv[1])))))
