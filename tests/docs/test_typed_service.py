"""Follows the FastAPI guide, which runs its test, mypy --strict and pyright."""

import subprocess
import sys

import pytest

from tests.docs import blocks
from tests.docs.reader import follow_page

PAGE = "docs/integration.rst"

pytestmark = [pytest.mark.slow, pytest.mark.embedded, pytest.mark.timeout(900)]


@pytest.fixture(autouse=True)
def shared_mypy_cache(tmp_path_factory, monkeypatch):
    """Analyze kiel and the other libraries only once."""
    monkeypatch.setenv("MYPY_CACHE_DIR", str(tmp_path_factory.getbasetemp() / "typed-service-mypy"))


@pytest.mark.release
def test_every_step_of_the_guide_runs(tmp_path):
    log = follow_page(PAGE, tmp_path, "FastAPI")
    assert log.count("charged 1200 cents for order 1") == 1
    assert "Traceback" not in log


@pytest.mark.parametrize(
    "checker",
    [["mypy", "--strict"], pytest.param(["pyright", "--pythonpath", sys.executable], marks=pytest.mark.release)],
    ids=["mypy", "pyright"],
)
def test_type_checker_rejects_misspelled_field_and_handler_for_another_model(tmp_path, monkeypatch, checker):
    monkeypatch.setenv("PYTHONPATH", blocks.ROOT)
    monkeypatch.setenv("PYRIGHT_PYTHON_IGNORE_WARNINGS", "1")
    source = blocks.containing(PAGE, "# service.py").replace("record.value.cents", "record.value.cent")
    source = source.replace("deserializer=Json(Order)", "deserializer=Json(BaseModel)")
    (tmp_path / "service.py").write_text(source)
    done = subprocess.run([sys.executable, "-m", *checker, "service.py"], cwd=tmp_path, capture_output=True, text=True)
    errors = [line for line in done.stdout.splitlines() if " error: " in line]
    assert any('"cent"' in line for line in errors), done.stdout + done.stderr
    assert any('"process"' in line for line in errors), done.stdout
