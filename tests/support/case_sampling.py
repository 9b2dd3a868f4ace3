"""Implements ``--one-case``, which runs each parametrized test with only one of its cases."""

import collections

import pytest


class OneCasePerTest(object):
    """Selects the case at `index`, modulo the test's number of cases."""

    def __init__(self, index):
        self._index = index

    # Running after -m and -k ensures that the selected case is one that they allow.
    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        tests = collections.defaultdict(list)
        for item in items:
            tests[item.nodeid.split("[")[0]].append(item)
        selected = {cases[self._index % len(cases)] for cases in tests.values()}
        config.hook.pytest_deselected(items=[item for item in items if item not in selected])
        items[:] = [item for item in items if item in selected]
