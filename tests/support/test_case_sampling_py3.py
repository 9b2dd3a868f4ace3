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


@pytest.mark.slow
def test_every_test_runs_with_one_of_its_selected_cases(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", ROOT)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_sample.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-v", "--color=no", "-k", "not excluded"]
    output = subprocess.check_output(command, cwd=tmp_path, text=True)
    assert re.findall(r"::(\S+) PASSED", output) == ["test_plain", "test_cases[second]"]
