"""Packages that not everybody needs, imported when they are."""

import contextlib
import importlib

from kiel import exc


def load(module, package):
    """The module of that name; MissingDependencyError, naming the package to install, if it can't be imported."""
    with required(package):
        return importlib.import_module(module)


@contextlib.contextmanager
def required(package):
    """Wrap an import statement, which bundlers can follow. A failure raises MissingDependencyError naming `package`."""
    try:
        yield
    except Exception as error:  # a library built for something else may fail in any way
        raise exc.MissingDependencyError(
            "the package %s is required (pip install %s) but failed to import: %s"
            % (package, package, exc.text_of(error) or type(error).__name__)
        )
