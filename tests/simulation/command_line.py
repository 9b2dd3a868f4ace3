"""Runs seeds and summarizes their violations by kind: ``python -m tests.simulation FIRST[..LAST]``."""

import argparse
import collections
import functools
import gc
import logging
import multiprocessing
import os
import sys
import textwrap
import time

from tests.simulation import report, situations
from tests.simulation.checks import CHECKS
from tests.simulation.command import HASH_SEED
from tests.simulation.runner import simulate
from tests.simulation.seeds import current_commit, quick_seeds, soak_seeds
from tests.simulation.settings import choose
from tests.simulation.workloads import WORKLOADS

LISTED_SEEDS = 8
# --cover selects this many seeds for each check and situation, because a change to a client can shift one of them.
COVERING_SEEDS = 2

Result = collections.namedtuple("Result", "seed workload kinds applied_checks situations report digest cpu_seconds")


def seed_range(text):
    if text == "quick":
        return quick_seeds()
    if text == "soak":
        seeds = soak_seeds(current_commit())
        print(f"The soak seeds of this commit are {seeds[0]}..{seeds[-1]}")
        return seeds
    if "," in text:
        return [int(each) for each in text.split(",")]
    first, _, last = text.partition("..")
    seeds = range(int(first), int(last or first) + 1)
    if not seeds:
        raise argparse.ArgumentTypeError("LAST must not be less than FIRST")
    return seeds


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description="Run the fault simulation.")
    parser.add_argument(
        "seeds", type=seed_range, metavar="FIRST[..LAST]|A,B,...|quick|soak", help="one seed prints its history"
    )
    parser.add_argument("-j", "--jobs", type=int, default=1, help="number of processes")
    parser.add_argument("-v", "--verbose", action="store_true", help="show routine requests, or each failing seed")
    parser.add_argument("--workload", choices=list(WORKLOADS), help="skip the seeds of other workloads")
    parser.add_argument("--first-history", action="store_true", help="print the history of the first failing seed")
    parser.add_argument("-x", "--exit-first", action="store_true", help="stop at the first failing seed")
    parser.add_argument("--coverage", action="store_true", help="count seeds per workload, check and situation")
    parser.add_argument("--require-all-checks", action="store_true", help="fail if no seed has a check or situation")
    parser.add_argument(
        "--stop-after", type=int, metavar="N", help="after N seeds, stop once every check and situation has a seed"
    )
    parser.add_argument("--cover", action="store_true", help="list a few seeds that reach every check and situation")
    parser.add_argument("--situation", metavar="TEXT", help="list the seeds that reach situations with this text")
    parser.add_argument("--digests", action="store_true", help="print a fingerprint of each history")
    return parser.parse_args()


def run_seed(arguments, seed):
    logging.getLogger("kiel").setLevel(logging.INFO)
    started = time.process_time()
    history = simulate(seed)
    # Later garbage collections skip the surviving objects, which are mostly modules and caches.
    gc.freeze()
    kinds = sorted({violation.kind for violation in history.violations})
    text = report.format_run(seed, history, arguments.verbose) if kinds or len(arguments.seeds) == 1 else None
    digest = report.digest(history) if arguments.digests else None
    reached = situations.reached(history)
    seconds = time.process_time() - started
    return Result(seed, history.settings.workload, kinds, history.applied_checks, reached, text, digest, seconds)


def run_seeds(arguments):
    seeds = [seed for seed in arguments.seeds if arguments.workload in (None, choose(seed).workload)]
    run = functools.partial(run_seed, arguments)
    if arguments.jobs == 1:
        yield from map(run, seeds)
    else:
        with multiprocessing.Pool(arguments.jobs) as pool:
            yield from pool.imap(run, seeds, chunksize=3)
            # Workers that exit normally save their branch coverage.
            pool.close()
            pool.join()


def summarize(results):
    seeds_by_kind = collections.defaultdict(list)
    for result in results:
        for kind in result.kinds:
            seeds_by_kind[kind].append(result.seed)
    for kind, seeds in sorted(seeds_by_kind.items()):
        print(f"{len(seeds):5} {kind}: seeds {' '.join(map(str, seeds[:LISTED_SEEDS]))}")
    failed = sum(bool(result.kinds) for result in results)
    print(
        f"{failed} of {len(results)} seeds failed, in {sum(result.cpu_seconds for result in results):.1f} s of CPU time"
    )


def print_coverage(results):
    for workload in WORKLOADS:
        seconds = [result.cpu_seconds for result in results if result.workload == workload]
        print(f"{len(seconds):5} seeds of {workload}, in {sum(seconds):.1f} s")
    for check in CHECKS:
        print(
            f"{sum(check.__name__ in result.applied_checks for result in results):5} seeds judged by {check.__name__}"
        )
    for name in situations.SITUATIONS:
        print(f"{len(seeds_with(name, results)):5} seeds in which {name}")


def seeds_with(situation, results):
    return [result.seed for result in results if situation in result.situations]


def gaps(results):
    """Describe the checks and situations that these seeds prove nothing about."""
    applied = set().union(*(result.applied_checks for result in results))
    unapplied = [f"{check.__name__} applied to no seed" for check in CHECKS if check.__name__ not in applied]
    return unapplied + [f"in no seed {name}" for name in situations.SITUATIONS if not seeds_with(name, results)]


def cover(results):
    """Return cheap seeds that reach each check and situation COVERING_SEEDS times, or as often as all seeds do."""
    remaining = {result.seed: {*result.applied_checks, *result.situations} for result in results}
    seconds = {result.seed: result.cpu_seconds for result in results}
    needed = collections.Counter(dict.fromkeys(set().union(*remaining.values()), COVERING_SEEDS))
    chosen = []
    while gains := {seed: count for seed, names in remaining.items() if (count := len(names & needed.keys()))}:
        chosen.append(max(gains, key=lambda seed: gains[seed] / seconds[seed]))
        needed -= collections.Counter(remaining.pop(chosen[-1]))
    return sorted(chosen)


def main():
    arguments = parse_arguments()
    if os.environ.get("PYTHONHASHSEED") != HASH_SEED:
        # The order of a set of strings affects the run.
        command = [sys.executable, "-m", "tests.simulation"] + sys.argv[1:]
        os.execve(sys.executable, command, dict(os.environ, PYTHONHASHSEED=HASH_SEED))
    results = []
    for result in run_seeds(arguments):
        results.append(result)
        if result.kinds and arguments.verbose and len(arguments.seeds) > 1:
            print(report.format_line(result.seed, choose(result.seed), result.kinds), flush=True)
        if result.kinds and arguments.exit_first:
            break
        if arguments.stop_after and len(results) >= arguments.stop_after and not gaps(results):
            break
    reports = [result.report for result in results if result.report]
    if reports and (arguments.first_history or len(arguments.seeds) == 1):
        print(reports[0], end="\n\n")
    for result in results if arguments.digests else ():
        print(f"seed {result.seed} digest {result.digest}")
    if arguments.coverage:
        print_coverage(results)
    if arguments.cover:
        print(textwrap.indent(textwrap.fill(" ".join(map(str, cover(results))), 116), "    "))
    for name in situations.SITUATIONS if arguments.situation else ():
        if arguments.situation in name:
            print(f"{name}: seeds {' '.join(map(str, seeds_with(name, results)))}")
    missing = gaps(results) if arguments.require_all_checks else []
    for line in missing:
        print(line)
    summarize(results)
    return int(bool(missing) or any(result.kinds for result in results))
