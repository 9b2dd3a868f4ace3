"""The Member interface, the members that a broker coordinates with their assignors, and the one that never joins."""
