"""Ordinary consumer programs with default settings, run through ordinary events on the simulated servers."""
