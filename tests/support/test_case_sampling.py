import pathlib
import warnings

import pytest

import kiel
from tests.support.case_sampling import SAMPLE, TESTS


def test_warning_fails_a_test_of_the_sample(request):
    assert request.node.get_closest_marker("sample")
    with pytest.raises(DeprecationWarning):
        warnings.warn("deprecated", DeprecationWarning)


@pytest.mark.slow
def test_slow_test_of_a_listed_file_is_not_in_the_sample(request):
    assert not request.node.get_closest_marker("sample")


def test_every_listed_path_exists():
    assert [path for path in SAMPLE if not (TESTS / path).exists()] == []


def test_every_package_has_tests_in_the_sample():
    packages = {path.parent.name for path in pathlib.Path(kiel.__file__).parent.glob("*/__init__.py")}
    assert packages - {path.partition("/")[0] for path in SAMPLE} == set()
