"""The state of each partition that a consumer reads: its position, its leader and its fetched data."""
