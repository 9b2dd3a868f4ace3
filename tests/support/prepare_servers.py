"""Fills the cache while ``make test`` installs packages. Without this, the first test that needs a server does it."""

import argparse
import os

from tests.support import cache, java, maven


def download() -> None:
    """This step runs before the installation, so it can use only the standard library."""
    for version, description in (maven.KAFKA, "Kafka " + maven.KAFKA), (maven.KAFKA_WITH_ZOOKEEPER, "ZooKeeper"):
        lacking = maven.lacking(version)
        if lacking:
            print(f"The tests that need {description} cannot run: {lacking}.")
        elif not os.path.exists(cache.path("kafka-" + version)):
            print(f"Downloading {description} with Maven into {cache.path('')} ...", flush=True)
            maven.kafka_classpath(version)


def first_start() -> None:
    from tests.support.kafka import KafkaServers

    is_downloaded = os.path.exists(cache.path("kafka-" + maven.KAFKA))
    if is_downloaded and not maven.lacking() and not java.has_archive(maven.KAFKA):
        print("Starting Kafka once, to cache its formatted storage and classes ...", flush=True)
        KafkaServers().start().stop()


STEPS = {"download": download, "first-start": first_start}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("step", choices=list(STEPS))
    STEPS[parser.parse_args().step]()
