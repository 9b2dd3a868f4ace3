"""Extends the group operations to share groups (KIP-932), whose start offsets stand in for committed offsets."""

from typing import Any

from kiel.clients.admin.groups import SHARE, Group, OffsetAndMetadata, StoredOffset, described_groups, partition_error
from kiel.clients.admin.offsets import OffsetAdmin
from kiel.clients.admin.per_resource_results import Results, by_topic, checked, error_of, is_error
from kiel.clients.admin.request_router import preliminary
from kiel.exc import BrokerError, DeadlineError, UsageError
from kiel.protocol import alter_share_group_offsets as alter
from kiel.protocol import delete_share_group_offsets as delete
from kiel.protocol import describe_share_group_offsets as describe
from kiel.protocol.share_group_describe import ShareGroupDescribeRequest, ShareGroupDescribeResponse
from kiel.type_aliases import TP


class ShareGroupAdmin(OffsetAdmin):
    async def _describe_share_groups(self, names: list[str], deadline: float) -> Results:
        """Return {name: Group or KielError}, without the groups that are known not to be share groups."""
        if self.cluster.spoken_by_all(ShareGroupDescribeRequest.key) is None:
            return {}
        found = await self._request_each(
            names, self._at_coordinators, lambda these: ShareGroupDescribeRequest(group_ids=these), deadline=deadline
        )
        others = "GROUP_ID_NOT_FOUND", "UNSUPPORTED_VERSION"
        return {name: each for name, each in found.items() if not is_error(each, *others)}

    async def _is_share_group(self, group: str, deadline: float) -> bool:
        found = await self._describe_share_groups([group], preliminary(deadline))
        if isinstance(found.get(group), DeadlineError):
            checked(found)
        # The broker checks the members' topics only after it has found the share group.
        return isinstance(found.get(group), Group) or is_error(found.get(group), "TOPIC_AUTHORIZATION_FAILED")

    async def _describe_kafka_groups(self, names: list[str], deadline: float) -> Results:
        found = await super()._describe_kafka_groups(names, deadline)
        unknown = [name for name, each in found.items() if is_error(each, "GROUP_ID_NOT_FOUND")]
        return {**found, **await self._describe_share_groups(unknown, deadline)} if unknown else found

    def handle_share_group_describe_response(self, response: ShareGroupDescribeResponse) -> dict[str, Any]:
        """Return {name: Group or BrokerError}."""
        return described_groups(response, SHARE)

    async def _committed(self, group: str, deadline: float, tps: list[TP] | None = None) -> Results:
        found = await super()._committed(group, deadline, tps)
        if found or tps == [] or not await self._is_share_group(group, deadline):
            return found
        request = describe.DescribeShareGroupOffsetsRequest(
            groups=[describe.DescribeShareGroupOffsetsRequestGroup(group_id=group, topics=None)]
        )
        found = await self._ask(group, self._at_coordinators, request, deadline=deadline)
        return found if tps is None else {tp: found[tp] for tp in tps if tp in found}

    async def _uncommitted_starts(self, group: str, tps: list[TP], deadline: float) -> Results:
        # A share group starts a new partition at share.auto.offset.reset, by default at the end.
        if not tps or await self._is_share_group(group, deadline):
            return {}
        return await super()._uncommitted_starts(group, tps, deadline)

    def handle_describe_share_group_offsets_response(
        self, response: describe.DescribeShareGroupOffsetsResponse
    ) -> dict[str, Any]:
        """Return {group: {(topic, partition): StoredOffset or BrokerError}, or BrokerError}."""
        return {
            group.group_id: error_of(group, "group %s" % group.group_id)
            or {
                (topic.topic_name, each.partition_index): partition_error(each, group.group_id, topic.topic_name)
                or StoredOffset(each.start_offset, "", each.lag if each.lag >= 0 else None)
                for topic in group.topics
                for each in topic.partitions
                if each.error_code or each.start_offset >= 0
            }
            for group in response.groups
        }

    async def _commit(self, group: str, offsets: dict[TP, OffsetAndMetadata], deadline: float) -> Results:
        if not (offsets and await self._is_share_group(group, deadline)):
            return await super()._commit(group, offsets, deadline)

        def topic(name: str, starts: dict[int, int]) -> alter.AlterShareGroupOffsetsRequestTopic:
            partitions = [
                alter.AlterShareGroupOffsetsRequestPartition(partition_index=number, start_offset=offset)
                for number, offset in starts.items()
            ]
            return alter.AlterShareGroupOffsetsRequestTopic(topic_name=name, partitions=partitions)

        def request(these: list[TP]) -> alter.AlterShareGroupOffsetsRequest:
            topics = [topic(*item) for item in by_topic({tp: offsets[tp].offset for tp in these}).items()]
            return alter.AlterShareGroupOffsetsRequest(group_id=group, topics=topics)

        return await self._request_each(offsets, self._at_coordinator_of(group), request, deadline=deadline)

    def handle_alter_share_group_offsets_response(
        self, response: alter.AlterShareGroupOffsetsResponse
    ) -> Results | BrokerError:
        """Return {(topic, partition): None or BrokerError}, or a top-level BrokerError."""
        group = response.request.group_id
        return error_of(response, "group %s" % group) or {
            (topic.topic_name, each.partition_index): partition_error(each, group, topic.topic_name)
            for topic in response.responses
            for each in topic.partitions
        }

    async def _delete_offsets(self, group: str, tps: list[TP], deadline: float) -> Results:
        if not (tps and await self._is_share_group(group, deadline)):
            return await super()._delete_offsets(group, tps, deadline)

        def request(these: list[str]) -> delete.DeleteShareGroupOffsetsRequest:
            topics = [delete.DeleteShareGroupOffsetsRequestTopic(topic_name=name) for name in these]
            return delete.DeleteShareGroupOffsetsRequest(group_id=group, topics=topics)

        text = "share group %s can delete the offsets of topic %s only for all partitions together"
        kept = set(await self._committed(group, deadline)).difference(tps)
        results: Results = {topic: UsageError(text % (group, topic)) for topic, _ in kept}
        whole = sorted({topic for topic, _ in tps}.difference(results))
        results.update(await self._request_each(whole, self._at_coordinator_of(group), request, True, deadline))
        return {tp: results[tp[0]] for tp in tps}

    def handle_delete_share_group_offsets_response(
        self, response: delete.DeleteShareGroupOffsetsResponse
    ) -> Results | BrokerError:
        """Return {topic: None or BrokerError}, or a top-level BrokerError."""
        results = {each.topic_name: error_of(each, each.topic_name) for each in response.responses}
        return error_of(response, "group %s" % response.request.group_id) or results
