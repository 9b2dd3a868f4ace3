"""Decides which records of ``process()`` may start, and which offsets may be committed. It has no I/O or clock."""
