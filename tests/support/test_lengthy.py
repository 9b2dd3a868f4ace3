"""The list of lengthy tests has no stale entries."""

import io
import os

from tests.support.lengthy import LENGTHY

ROOT = os.path.join(os.path.dirname(__file__), os.pardir, os.pardir)


def test_every_lengthy_entry_exists():
    for entry in LENGTHY:
        path, _, function = entry.partition("::")
        with io.open(os.path.join(ROOT, path), encoding="utf-8") as source:
            assert not function or "def %s(" % function in source.read(), entry
