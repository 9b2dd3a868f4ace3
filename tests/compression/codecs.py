"""The codecs that tests go through, by name."""

NAMES = ("gzip", "snappy", "lz4", "zstd")
# Some of each one's levels, the first and the last among them.
LEVELS = {"gzip": (None, 1, 9), "snappy": (None,), "lz4": (None, 1, 9, 17), "zstd": (None, -131072, 0, 1, 10, 22)}
