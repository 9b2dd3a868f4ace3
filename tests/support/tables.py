"""Writes the records that a Table reads."""


def write(cluster, topic="events", **values):
    for key, value in values.items():
        cluster.produce(topic, value, key=key)
