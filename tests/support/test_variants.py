import itertools

from tests.support import variants
from tests.support.case_sampling import TESTS


def test_covering_cases_have_every_choice():
    cases = {case: list(enumerate(case)) for case in itertools.product("abcd", "xy", "xy")}
    chosen = variants.covering(cases)
    assert len(chosen) == 4
    assert [sorted(column) for column in zip(*chosen)] == [list("abcd"), list("xxyy"), list("xxyy")]


def test_every_listed_file_and_test_exists():
    for pattern in [*variants.PATTERNS, *variants.COMPLETE, *variants.WHOLE_CLIENTS]:
        path, _, name = pattern.partition("*")[0].partition("[")[0].partition("::")
        assert (TESTS / path).exists(), pattern
        assert not name or f"def {name}" in (TESTS / path).read_text(), pattern
