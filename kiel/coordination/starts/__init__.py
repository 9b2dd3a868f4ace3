"""Chooses where a group member's partitions start.

The default, "earliest", needs start_positions.py, earliest_policy.py and zookeeper_offsets.py. The rules of an explicit
"latest" are in latest_starts.py, which uses latest_policy.py, old_partitions.py and skipped_records.py.
group_start.py is the tag that both commit.
"""
