"""Counts the distinct functions of one live record: ``footprint.py BROKER_TREE ROW RECORDS``, in a kiel tree.

A consumer sleeps between live records, so each one starts with cold CPU caches. Its cost then follows the amount of
code that it touches more closely than its instructions. This program does not need valgrind.
"""

import cProfile
import os
import sys

from benchmarks.instructions import client, lockstep


def profile_row(row: str, count: int, broker_tree: str) -> cProfile.Profile:
    """Return the profile of a row's counted records."""
    lockstep.CLOCK.install()
    from benchmarks.instructions.workloads import WORKLOADS

    profile = cProfile.Profile()
    switches = iter([profile.enable, profile.disable])
    client.run_row(WORKLOADS[row], count, broker_tree, lambda: next(switches)())
    return profile


def distinct_functions(profile: cProfile.Profile, count: int) -> int:
    """Count the Python and built-in functions that run at least once per two records, except the benchmark's own."""
    own = os.path.dirname(__file__)
    regular = [entry.code for entry in profile.getstats() if 2 * entry.callcount >= count]
    return sum(isinstance(code, str) or not code.co_filename.startswith(own) for code in regular)


def main(broker_tree: str, row: str, records: str) -> None:
    count = int(records)
    print(distinct_functions(profile_row(row, count, broker_tree), count))


if __name__ == "__main__":
    main(*sys.argv[1:])
