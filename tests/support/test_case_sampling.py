import re
import subprocess
import sys
import warnings

import pytest

from tests.support.cache import ROOT

CONFTEST = "from tests.conftest import pytest_collection_modifyitems"
TESTS = """
import pytest
from hypothesis import given, strategies

@given(strategies.none())
def test_property(value):
    pass

@pytest.mark.parametrize("case", [pytest.param("slow", marks=pytest.mark.slow), "first", "second"])
def test_cases(case):
    pass
"""


def test_warning_fails_a_test_of_the_sample(request):
    assert request.node.get_closest_marker("sample")
    with pytest.raises(DeprecationWarning):
        warnings.warn("deprecated", DeprecationWarning)


@pytest.mark.slow
def test_sample_has_the_first_quick_case_of_the_first_tests(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", ROOT)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    names = [f"test_{number}" for number in range(10)]
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_sample.py").write_text(TESTS + "".join(f"def {name}(): pass\n" for name in names))
    command = [sys.executable, "-m", "pytest", "-v", "--color=no", "-m", "sample"]
    output = subprocess.check_output(command, cwd=tmp_path, text=True)
    assert re.findall(r"::(\S+) PASSED", output) == ["test_cases[first]", *names[:4]]
