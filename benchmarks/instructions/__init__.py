"""Counts machine instructions per record with valgrind, which gives the same figures on a busy machine."""
