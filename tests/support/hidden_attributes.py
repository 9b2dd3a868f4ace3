"""Hides a library's private attribute from kiel."""

import sys


def hidden_from_kiel(name):
    """Return a property that Tornado can use as an attribute, but that does not exist for kiel's code."""

    def read(handler):
        if sys._getframe(1).f_globals["__name__"].startswith("kiel."):
            raise AttributeError(name)
        return vars(handler)[name]

    return property(read, lambda handler, value: vars(handler).__setitem__(name, value))
