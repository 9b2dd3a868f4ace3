"""The table of reset policies in docs/consuming.rst, as the values that a consumer then receives.

A consumer has read the first READ records of a partition, whose values are their offsets. Then one of these happens:

- retention: the log grows to WRITTEN records, and those before LOG_START expire
- truncation: all but the first KEPT records are lost, and NEW is written
- recreation: the topic is recreated, and NEW is written
"""

READ, WRITTEN, LOG_START, KEPT = 6, 11, 9, 3
NEW = [100, 101]
# The record that a test writes after the reset.
NEXT = 200

POLICIES = "earliest", "nearest", "latest"
RECEIVED = {
    "retention": {"earliest": [9, 10], "nearest": [9, 10], "latest": []},
    "truncation": {"earliest": [0, 1, 2] + NEW, "nearest": [], "latest": []},
    "recreation": {"earliest": NEW, "nearest": [], "latest": []},
}
