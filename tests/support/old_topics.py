"""Creates and deletes topics on an OldKafka, which may have no API for that."""

import uuid

from tornado import gen

from tests.support import admin
from tests.support.old_kafka import PARTITIONS
from tests.support.waiting import until


class Topics:
    """Manages topics whose names start with ``prefix``."""

    def __init__(self, kafka, zookeeper):
        self.prefix = uuid.uuid4().hex
        self._port = kafka.port
        self._zookeeper = zookeeper

    @gen.coroutine
    def create(self, suffix):
        name = self.prefix + suffix
        yield until(lambda: len(admin.topics_of(self._port, name)[name]) == PARTITIONS, 60)
        return name

    def delete(self, name):
        path = self._zookeeper.create("/admin/delete_topics/" + name, makepath=True)
        return until(lambda: not self._zookeeper.exists(path), 60)

    def exists(self, name):
        return bool(self._zookeeper.exists("/brokers/topics/" + name))
