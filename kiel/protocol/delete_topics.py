"""DeleteTopics: delete topics and their records."""

from kiel.protocol.primitives import Array, Int16, Int32, Nullable, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct

# the first version that may name topics by their ids
_WITH_IDS = 6


class DeletableTopicResult(Struct):
    parts = (
        Field("name", String, nullable_since=6),
        Field("topic_id", Uuid, since=6, ignorable=True),
        Field("error_code", Int16),
        Field("error_message", Nullable(String), since=5, ignorable=True),
    )


class DeleteTopicsResponse(Response):
    api = "delete_topics"
    key = 20
    versions = (0, 6)
    flexible_from = 4
    parts = (
        Field("throttle_time_ms", Int32, since=1, ignorable=True),
        Field("responses", Array(DeletableTopicResult)),
    )


class DeleteTopicState(Struct):
    parts = (
        Field("name", Nullable(String), since=6),
        Field("topic_id", Uuid, since=6),
    )


class DeleteTopicsRequest(Request):
    """Set `topics`. For versions before 6, encoding copies their names to `topic_names`."""

    api = "delete_topics"
    key = 20
    versions = (0, 6)
    flexible_from = 4
    kafka = "0.10.1"
    response = DeleteTopicsResponse
    throttle_from = 2
    parts = (
        Field("topics", Array(DeleteTopicState), since=6),
        Field("topic_names", Array(String), until=5, ignorable=True),
        Field("timeout_ms", Int32),
    )

    def for_version(self, version: int) -> DeleteTopicsRequest:
        if version >= _WITH_IDS or not self.topics:
            return self
        return DeleteTopicsRequest(topic_names=[topic.name for topic in self.topics], timeout_ms=self.timeout_ms)
