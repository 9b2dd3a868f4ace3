"""Copies a version of kiel into a directory, with compiled extensions that match its sources."""

import hashlib
import importlib.metadata
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(os.environ.get("KIEL_CACHE") or ROOT / ".cache").resolve() / "instructions"
# setup.py reads the README.
EXPORTED = ["kiel", "setup.py", "README.md"]
EXTENSION_SOURCES = (".pyx", ".pxd", ".pxi", ".h", ".c")
# An extension includes this Python module, which earlier commits lack.
INCLUDED_MODULE = "kiel/protocol/records/values.py"
COMPILER_VARIABLES = ("CC", "CFLAGS", "CPPFLAGS", "LDFLAGS")


class BenchmarkError(Exception):
    """A step of the benchmark failed. The message is meant for the user."""


def run(*command: Any, cwd: Path = ROOT, **options: Any) -> bytes:
    """Run a command and return its standard output. Its warnings are printed."""
    result = subprocess.run(command, cwd=cwd, capture_output=True, **options)
    if result.returncode:
        text = " ".join(map(str, command))
        raise BenchmarkError(f"{text} exited with {result.returncode}:\n{result.stderr.decode(errors='replace')}")
    # Even with --quiet, valgrind describes the CPU's caches in lines that start with "--PID--".
    sys.stderr.write(re.sub(r"(?m)^--\d+-- .*\n", "", result.stderr.decode(errors="replace")))
    return result.stdout


def export(commit: str | None, tree: Path) -> str:
    """Copy a commit, or the working tree if `commit` is None, and return a label for it."""
    tree.mkdir()
    if commit is None:
        listed = run("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", *EXPORTED)
        for name in os.fsdecode(listed).split("\0"):
            if (ROOT / name).is_file():
                (tree / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / name, tree / name)
        return "working tree"
    try:
        label = run("git", "rev-parse", "--verify", "--short", commit + "^{commit}").decode().strip()
    except BenchmarkError as error:
        raise BenchmarkError(f"Cannot find the commit {commit!r}. Name a branch, a tag or a hash.\n{error}") from None
    run("tar", "-x", cwd=tree, input=run("git", "archive", label, *EXPORTED))
    return label


def cached_extensions(tree: Path) -> Path:
    """Return the cache directory for a tree's extensions. Its name is a hash of their sources and the build tools."""
    tools = [sys.version, sysconfig.get_config_var("EXT_SUFFIX"), importlib.metadata.version("Cython")]
    tools += [os.environ.get(name) for name in COMPILER_VARIABLES]
    tools.append(run(*(os.environ.get("CC") or sysconfig.get_config_var("CC")).split(), "--version"))
    sources = [tree / "setup.py"] + sorted(path for path in tree.rglob("*") if path.suffix in EXTENSION_SOURCES)
    sources += tree.glob(INCLUDED_MODULE)
    contents = [(str(path.relative_to(tree)), path.read_bytes()) for path in sources]
    return CACHE / hashlib.sha256(repr((tools, contents)).encode()).hexdigest()[:16]


def build_extensions(tree: Path, cached: Path) -> None:
    """Compile a tree's extensions into the directory `cached`, which appears only when they are complete."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
        built = Path(scratch, "lib")
        command = [sys.executable, "setup.py", "build_ext", "--build-lib", str(built)]
        result = subprocess.run(command, cwd=tree, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        # The extensions are optional, so setup.py also succeeds if the compiler fails.
        if result.returncode or len(list(built.rglob("*.so"))) < len(list(tree.rglob("*.pyx"))):
            raise BenchmarkError(f"Cannot compile kiel's extensions:\n{result.stdout}")
        if not cached.exists():
            built.rename(cached)


def install(tree: Path, cached: Path) -> None:
    """Add the extensions to a tree, and compile its bytecode, which would be slow under valgrind."""
    shutil.copytree(cached, tree, dirs_exist_ok=True)
    run(sys.executable, "-m", "compileall", "-q", "kiel", cwd=tree)
