"""Runs whole clients under random faults, on a deterministic event loop. See README.rst here.

The modules of this package require Python 3.8.
"""
