"""Files that test runs build once and share, in $KIEL_CACHE (default: .cache in the repository)."""

import contextlib
import hashlib
import os
import shutil
import tempfile

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))


def path(name):
    """Return the path of a cache entry, which may not exist yet."""
    return os.path.join(os.path.abspath(os.environ.get("KIEL_CACHE") or os.path.join(ROOT, ".cache")), name)


def digest(*inputs):
    """Return a short hash of an entry's inputs, for use in its name."""
    return hashlib.sha256("\n".join(map(str, inputs)).encode("utf-8")).hexdigest()[:12]


def entry(name, build):
    """Return the path of an entry. If it is missing, `build(target)` creates it as a file or directory.

    One process builds while the others wait, and the entry appears atomically.
    """
    if not os.path.exists(path(name)):
        with locked(path(name + ".lock")):
            if not os.path.exists(path(name)):
                scratch = tempfile.mkdtemp(prefix="part-", dir=path(""))
                try:
                    build(os.path.join(scratch, name))
                    os.rename(os.path.join(scratch, name), path(name))
                finally:
                    shutil.rmtree(scratch)
    return path(name)


@contextlib.contextmanager
def locked(lock_path):
    """Hold an exclusive lock between processes. The system releases it if the process dies."""
    os.makedirs(os.path.dirname(lock_path), exist_ok=True)
    import fcntl  # Windows lacks it, and runs no tests that need the cache.

    with open(lock_path, "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
