"""Commits and fetches a consumer group's offsets."""
