"""What the clients give that have Java's poll."""


def read_fields(records, job):
    """Access each record's key, value and headers if the job asks for that."""
    return [(record.key, record.value, record.headers) for record in records] if job.fields else records


def flat(batches, as_records):
    """A list of all records in {partition: records}, or of their values."""
    if as_records:
        return [record for records in batches.values() for record in records]
    return [record.value for records in batches.values() for record in records]
