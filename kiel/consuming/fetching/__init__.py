"""Fetches records from each leader, and deserializes them for a call."""
