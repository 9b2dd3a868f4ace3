"""Runs whole clients under random faults, on a deterministic event loop. See README.rst here."""
