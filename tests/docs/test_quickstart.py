"""Checks that the README agrees with the manual, and with the saved benchmark results."""

import os
import re

import pytest

from benchmarks import report
from tests.docs import blocks

pytestmark = pytest.mark.slow


def test_readme_repeats_the_first_program_of_the_quickstart():
    assert blocks.python("README.md") == blocks.python("docs/quickstart.rst")


def test_readme_and_manual_recommend_the_same_consumer():
    (advice,) = re.findall(r"(?m)^Use GroupedConsumer .*", blocks.page("docs/choosing.rst"))
    assert advice in blocks.page("README.md").replace("`", "")


def test_published_figures_match_the_saved_results(tmpdir):
    readme = tmpdir.join("README.md")
    readme.write_text(blocks.page("README.md"), "utf-8")
    report.publish(os.path.join(os.path.dirname(report.__file__), "results.json"), str(tmpdir), str(readme))
    assert readme.read_text("utf-8") == blocks.page("README.md")
    assert tmpdir.join("measured.inc").read_text("utf-8") == blocks.page("docs/measured.inc")
