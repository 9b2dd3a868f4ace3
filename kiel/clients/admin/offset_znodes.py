"""Reads the offsets that brokers in ZooKeeper mode store under ``/consumers``. KRaft brokers cannot read them."""

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any

from kazoo.exceptions import NoNodeError
from tornado import gen

from kiel import settings
from kiel.coordination.partition_lists import chunks
from kiel.exc import ConfigurationError, KielError, ZooKeeperError
from kiel.type_aliases import TP
from kiel.zookeeper.group_inspector import GroupInspector
from kiel.zookeeper.validation import check_hosts, check_name

# Concurrent reads share one timeout, so only this many are in flight.
READS_IN_FLIGHT = 200

_NUMBER = re.compile(r"0|[1-9][0-9]{0,18}")

# What a client commits for a partition without a position
_NO_OFFSET = "-1"

_WRONG_ZOOKEEPER = (
    "ZooKeeper at %s %s. Set zookeeper_connect (--zookeeper-connect) to the brokers' zookeeper.connect, with its chroot"
)


class MalformedZnode(ZooKeeperError):
    """One of a group's znodes holds no offset. Other groups may still be readable."""


class OffsetZnodes(GroupInspector):
    """A read-only client of the brokers' ZooKeeper.

    :param hosts: the brokers' ``zookeeper.connect``
    :param setting: the name under which the user has passed `hosts`, for error messages
    """

    def __init__(
        self, hosts: str | Sequence[str], setting: str, zk_options: Mapping[str, Any] | None, timeout_ms: float
    ) -> None:
        self._setting = setting
        try:
            servers, self._chroot = check_hosts(hosts)
        except ConfigurationError as error:
            raise self._renamed(error) from None
        self._address = servers + self._chroot
        self._consumers = self._chroot + "/consumers"
        super().__init__(hosts, zk_options, timeout_ms)

    def _renamed(self, error: KielError) -> KielError:
        return type(error)(str(error).replace("zk_hosts", self._setting))

    async def check_cluster(self, cluster_id: str | None) -> None:
        """Raise ZooKeeperError unless this can be the cluster's ZooKeeper. Another would seem to have no offsets."""
        try:
            # Every broker creates this znode when it starts.
            await self._request("get_children", self._consumers)
        except NoNodeError:
            raise ZooKeeperError(_WRONG_ZOOKEEPER % (self._address, "has no znode /consumers")) from None
        except ZooKeeperError as error:
            raise self._renamed(error) from None
        # Kafka 0.10.1 added the cluster id, and a migration to KRaft keeps it.
        path = self._chroot + "/cluster/id"
        text = await self._text(path)
        if not (text and cluster_id):
            return
        try:
            stored_id = json.loads(text)["id"]
        except KeyError, TypeError, ValueError:
            raise MalformedZnode("ZooKeeper at %s: the znode %s holds no cluster id" % (self._address, path)) from None
        if stored_id != cluster_id:
            problem = "belongs to Kafka cluster %s, but the brokers are cluster %s" % (stored_id, cluster_id)
            raise ZooKeeperError(_WRONG_ZOOKEEPER % (self._address, problem))

    async def group_names(self) -> list[str]:
        return sorted(await self._children(self._consumers))

    async def java_members(self, group: str) -> list[str]:
        """Return the running members of Kafka's old high-level consumer, which registers here."""
        return sorted(await self._children(self._group_path(group) + "/ids"))

    async def topics(self, group: str) -> list[str]:
        return sorted(await self._children(self._group_path(group) + "/offsets"))

    async def offsets(self, group: str, topic: str) -> dict[TP, int]:
        """Return a topic's offsets, or raise MalformedZnode."""
        parent = "%s/offsets/%s" % (self._group_path(group), topic)
        found = {}
        for names in chunks(await self._children(parent), READS_IN_FLIGHT):
            paths = ["%s/%s" % (parent, name) for name in names]
            texts = await gen.multi([self._text(path) for path in paths], quiet_exceptions=KielError)
            for name, path, text in zip(names, paths, texts):
                if not _NUMBER.fullmatch(name):
                    raise self._malformed(path, "its name is not a partition number")
                if text == _NO_OFFSET:
                    continue
                if not _NUMBER.fullmatch(text) or int(text) > settings.MOST_OFFSET:
                    raise self._malformed(path, "its data is not an offset")
                found[topic, int(name)] = int(text)
        return found

    def _group_path(self, group: str) -> str:
        return "%s/%s" % (self._consumers, check_name("group", group))

    def _malformed(self, path: str, reason: str) -> MalformedZnode:
        text = "ZooKeeper at %s: the znode %s is malformed: %s. Correct or delete it with zookeeper-shell.sh"
        return MalformedZnode(text % (self._hosts, path, reason))
