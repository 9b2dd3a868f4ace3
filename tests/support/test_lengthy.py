"""The lists of lengthy tests and release tests have no stale entries."""

import io
import os

from tests.support.lengthy import CONFORMANCE, LENGTHY, QUICK_ON_KAFKA
from tests.support.release import RELEASE

ROOT = os.path.join(os.path.dirname(__file__), os.pardir, os.pardir)


def test_every_listed_test_exists():
    for entry in LENGTHY | QUICK_ON_KAFKA | RELEASE | {CONFORMANCE}:
        path, _, function = entry.partition("::")
        with io.open(os.path.join(ROOT, path), encoding="utf-8") as source:
            assert not function or "def %s(" % function in source.read(), entry
