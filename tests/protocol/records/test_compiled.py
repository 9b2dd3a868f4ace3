"""The compiled implementation is there where it should be, and touches no memory that isn't its own."""
import os
import shutil
import subprocess
import sys
import sysconfig

import pytest

from kiel.protocol import compiled_codec, records

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))))


@pytest.mark.skipif("CI" not in os.environ, reason="without a C compiler kiel does without")
def test_checks_run_with_the_compiled_implementation():
    is_wanted = not os.environ.get("KIEL_PURE")
    assert records.implementation == ("compiled" if is_wanted else "pure")
    assert (compiled_codec.compiled is not None) == is_wanted


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("selection", [
    pytest.param(["-m", "not (release or soak or kafka)", "--ignore=tests/protocol/test_messages.py"], id="short"),
    pytest.param(["-m", "not release"], id="full", marks=pytest.mark.soak),
])
def test_under_address_sanitizer(tmpdir, selection):
    """The tests of what is compiled, with modules that end the process at the first byte that is touched outside."""
    pytest.importorskip("Cython")
    for package in ("kiel", "tests"):
        shutil.copytree(os.path.join(ROOT, package), str(tmpdir.join(package)), ignore=shutil.ignore_patterns("*.so"))
    flags = ["-g1", "-O0", "-fPIC", "-shared", "-fsanitize=address", "-I", sysconfig.get_paths()["include"]]
    for folder in (tmpdir.join("kiel", "protocol"), tmpdir.join("kiel", "protocol", "records")):
        made = str(folder.join("compiled.c"))
        library = str(folder.join("compiled" + sysconfig.get_config_var("EXT_SUFFIX")))
        subprocess.check_call([sys.executable, "-m", "cython", "-3", str(folder.join("compiled.pyx")), "-o", made])
        subprocess.check_call(["gcc"] + flags + [made, "-o", library])
    sanitizer = subprocess.check_output(["gcc", "-print-file-name=libasan.so"]).decode("ascii").strip()
    # Each allocation by itself, so that its ends are known. To note where it was made takes a third of the time.
    checks = "detect_leaks=0:malloc_context_size=1"
    settings = {"LD_PRELOAD": sanitizer, "PYTHONMALLOC": "malloc", "ASAN_OPTIONS": checks, "CI": "true"}
    options = ["-s", "-q", "-p", "no:cacheprovider", "tests/protocol"] + selection
    tests = [sys.executable, "-m", "pytest"] + options
    done = subprocess.run(tests, cwd=str(tmpdir), env=dict(os.environ, **settings), capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-4000:]
