"""Profiles one row's counted records with cProfile: ``python -m benchmarks.instructions.profile ROW [FILE]``.

This uses the kiel in the current directory, and does not need valgrind. FILE receives the statistics, for pstats.
"""

import argparse
import pstats

from benchmarks.instructions import footprint
from benchmarks.instructions.__main__ import ROWS


def main() -> None:
    parser = argparse.ArgumentParser("python -m benchmarks.instructions.profile", description=__doc__)
    parser.add_argument("row", choices=ROWS)
    parser.add_argument("file", nargs="?")
    arguments = parser.parse_args()
    profile = footprint.profile_row(arguments.row, ROWS[arguments.row], ".")
    print(f"{ROWS[arguments.row]:,} records")
    pstats.Stats(profile).sort_stats("tottime").print_stats()
    if arguments.file:
        profile.dump_stats(arguments.file)


if __name__ == "__main__":
    main()
