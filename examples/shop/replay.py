"""Handles one group's rejected orders after a fix, and exits. The shop keeps running.

The group GROUP-replay remembers how far it has read the dead-letter topic.
"""

import argparse
import logging

from tornado import gen, ioloop

import kiel
from archive import Archive
from billing import Billing


@gen.coroutine
def replay(group, brokers, zk_hosts, database):
    topic = f"dlq.{group}.orders"
    producer = kiel.Producer(brokers)

    def create_member(_, **settings):
        settings.update(topics=[topic], on_error="dead-letter")
        return kiel.GroupedConsumer(brokers, group + "-replay", zk_hosts, **settings)

    if group == "billing":
        service = Billing(create_member, producer)
    else:
        service = Archive(create_member, database)
    consumer = service.consumer
    yield gen.multi([consumer.connect(), producer.connect()])
    at_end = consumer.stop_at(topic, (yield consumer.end_offsets(topic)))
    yield kiel.run_until_stopped(consumer, producer, service.start(topic), at_end)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("group", choices=["billing", "archive"])
    parser.add_argument("--brokers", required=True, help="Kafka's HOST:PORT,...")
    parser.add_argument("--zookeeper", required=True, help="ZooKeeper's HOST:PORT,...")
    parser.add_argument("--database", default="orders.db", help="default: orders.db")
    given = parser.parse_args()
    logging.basicConfig(level=logging.INFO)
    ioloop.IOLoop.current().run_sync(
        lambda: replay(given.group, given.brokers, given.zookeeper, given.database)
    )
