"""Follows the tutorial as a reader would."""

import re

import pytest

from tests.docs.reader import follow_page

pytestmark = [pytest.mark.slow, pytest.mark.embedded, pytest.mark.timeout(900)]


def test_every_step_of_the_tutorial_runs(tmp_path):
    log = follow_page("docs/tutorial.rst", tmp_path)
    assert sorted(re.findall(r"charged \d+ for order (\d+)", log)) == ["1", "2", "3"]
