"""Packages that not everybody needs, imported when they are."""

import contextlib

from kiel import exc


@contextlib.contextmanager
def required(package, reason=""):
    """Wrap an import statement, which bundlers can follow. A failure raises MissingDependencyError naming `package`."""
    try:
        yield
    except Exception as error:  # a library built for something else may fail in any way
        raise exc.MissingDependencyError(
            "%sthe package %s is required (pip install %s) but failed to import: %s"
            % (reason, package, package, str(error) or type(error).__name__)
        )
