import re
import subprocess
import sys

import pytest

from tests.support.cache import ROOT

CONFTEST = """
from tests.support.case_sampling import OneCasePerTest

def pytest_configure(config):
    config.pluginmanager.register(OneCasePerTest(3))
"""
TESTS = """
import pytest

def test_plain():
    pass

@pytest.mark.parametrize("case", ["excluded", "first", "second"])
def test_cases(case):
    pass
"""
SAMPLE_CONFTEST = "from tests.conftest import pytest_addoption, pytest_collection_modifyitems"
SAMPLE_TESTS = """
import pytest
from hypothesis import given, strategies

@given(strategies.none())
def test_property(value):
    pass

@pytest.mark.parametrize("case", [pytest.param("slow", marks=pytest.mark.slow), "first", "second"])
def test_cases(case):
    pass
"""

pytestmark = pytest.mark.slow


@pytest.fixture
def passed_tests(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", ROOT)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")

    def run(conftest, tests, *options):
        (tmp_path / "conftest.py").write_text(conftest)
        (tmp_path / "test_sample.py").write_text(tests)
        command = [sys.executable, "-m", "pytest", "-v", "--color=no", *options]
        return re.findall(r"::(\S+) PASSED", subprocess.check_output(command, cwd=tmp_path, text=True))

    return run


def test_every_test_runs_with_one_of_its_selected_cases(passed_tests):
    assert passed_tests(CONFTEST, TESTS, "-k", "not excluded") == ["test_plain", "test_cases[second]"]


@pytest.mark.parametrize("options, size", [([], 5), (["--sample-size=3"], 3)])
def test_sample_has_the_first_quick_case_of_the_first_tests(passed_tests, options, size):
    names = [f"test_{number}" for number in range(10)]
    tests = SAMPLE_TESTS + "".join(f"def {name}(): pass\n" for name in names)
    assert passed_tests(SAMPLE_CONFTEST, tests, "-m", "sample", *options) == ["test_cases[first]"] + names[: size - 1]
