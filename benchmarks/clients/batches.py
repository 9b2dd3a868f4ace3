"""What the clients give that have Java's poll."""


def flat(batches):
    """Return the values of all records in {partition: records}."""
    return [record.value for records in batches.values() for record in records]
