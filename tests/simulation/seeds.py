"""The sets of seeds that the tests run."""

QUICK_SEEDS = range(1, 421)
