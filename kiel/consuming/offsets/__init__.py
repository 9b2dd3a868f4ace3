"""Looks up offsets, and finds a partition's position at its start, after a seek and when it is out of range."""
