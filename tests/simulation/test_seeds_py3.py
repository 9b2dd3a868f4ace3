"""Every guarantee holds for every seed, and some seed reaches each check and each situation."""

import os

import pytest

from tests.simulation.command import run_simulation


def seed_ranges(count, size):
    """Each range has its own xdist group, because a file's tests otherwise share one worker."""
    ranges = [f"{first}..{first + size - 1}" for first in range(1, count * size, size)]
    return [pytest.param(each, marks=pytest.mark.xdist_group(f"seeds-{each}")) for each in ranges]


def check_seeds(*arguments):
    finished = run_simulation("--first-history", "--require-all-checks", *arguments)
    if finished.returncode:
        pytest.fail(finished.stdout, pytrace=False)


@pytest.mark.timeout(900)
def test_delivery_guarantees_hold_under_random_faults():
    check_seeds("quick", "--jobs", 2)


@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seeds", seed_ranges(10, 1000))
def test_delivery_guarantees_hold_under_random_faults_for_10000_seeds(seeds):
    check_seeds(seeds, "--jobs", os.cpu_count())
