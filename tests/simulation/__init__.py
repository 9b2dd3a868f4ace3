"""Runs whole clients under random faults, on a deterministic event loop. See docs/contributing.rst.

The modules of this package require Python 3.8.
"""
