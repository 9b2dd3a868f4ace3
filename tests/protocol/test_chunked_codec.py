"""Long messages in steps: what comes of it is the same as at once, and no step does much."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kiel.exc import ProtocolError
from kiel.protocol import compiled_codec
from kiel.protocol import conversation as conversations
from kiel.protocol.api_versions import ApiVersionsResponse
from kiel.protocol.chunked_codec import ITEMS_A_STEP, finish
from kiel.protocol.conversation import Conversation
from kiel.protocol.fetch import FetchableTopicResponse, FetchResponse, PartitionData
from kiel.protocol.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from kiel.protocol.offset_commit import OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic
from tests.protocol.test_hostile_bytes import mutations
from tests.support.messages import any_message


def outcome(what):
    """What a call gives, or all that its ProtocolError says."""
    try:
        return what()
    except ProtocolError as error:
        return error.reason, error.api, error.version, error.position


@given(any_message())
def test_any_message_is_the_same_in_steps(drawn):
    """Invariant: the bytes and the message are those that come of it at once."""
    message, version = drawn
    data = message.encode(version)
    assert b"".join(finish(message.pieces_in_steps(version))) == data
    read = finish(type(message).decode_in_steps(data, version))
    assert read == type(message).decode(data, version) and read.decoded_version == version


@given(data=st.data(), drawn=any_message())
def test_any_mutation_has_the_same_outcome_in_steps(data, drawn):
    """Invariant: bytes that are nearly a message give the same value, or the same error at the same place."""
    message, version = drawn
    changed = data.draw(mutations(message.encode(version)))
    cls = type(message)
    assert outcome(lambda: finish(cls.decode_in_steps(changed, version))) == outcome(
        lambda: cls.decode(changed, version)
    )


@pytest.mark.parametrize("version", [8, 12])
@pytest.mark.parametrize(
    "wrong",
    [{"topics": None}, {"topics": [5]}, {"topics": [MetadataRequestTopic(name=5)]}, {"topics": {}}],
)
def test_what_cannot_be_written_is_the_same_error_in_steps(version, wrong):
    request = OffsetCommitRequest(**wrong)
    assert outcome(lambda: finish(request.pieces_in_steps(version))) == outcome(lambda: request.pieces(version))
    assert isinstance(outcome(lambda: request.pieces(version)), tuple)


def metadata(topics, partitions):
    return MetadataResponse(
        topics=[
            MetadataResponseTopic(
                name="t%d" % topic,
                partitions=[
                    MetadataResponsePartition(partition_index=each, replica_nodes=[1, 2]) for each in range(partitions)
                ],
            )
            for topic in range(topics)
        ]
    )


def commit(topics, partitions):
    return OffsetCommitRequest(
        topics=[
            OffsetCommitRequestTopic(
                name="t%d" % topic,
                partitions=[OffsetCommitRequestPartition(partition_index=each) for each in range(partitions)],
            )
            for topic in range(topics)
        ]
    )


SHAPES = [(1, 1000), (10, 100), (1000, 1)]


@pytest.mark.parametrize("topics, partitions", SHAPES)
def test_each_step_reads_a_few_items(topics, partitions):
    data = metadata(topics, partitions).encode(12)
    steps = list(MetadataResponse.decode_in_steps(data, 12))
    assert len(steps) > 1000 // ITEMS_A_STEP
    assert steps[:-1] == [None] * (len(steps) - 1) and steps[-1] == metadata(topics, partitions)


@pytest.mark.parametrize("topics, partitions", SHAPES)
def test_each_step_writes_a_few_items(topics, partitions):
    request = commit(topics, partitions)
    steps = list(request.pieces_in_steps(9))
    assert len(steps) > 1000 // ITEMS_A_STEP
    assert steps[:-1] == [None] * (len(steps) - 1) and b"".join(steps[-1]) == request.encode(9)


def answer(correlation_id, response, version):
    tags = b"\0" if version >= 9 else b""
    body = response.encode(version)
    return struct.pack(">ii", 4 + len(tags) + len(body), correlation_id) + tags + body


def asking(*versions):
    conversation = Conversation("kiel")
    for version in versions:
        conversation.send(MetadataRequest(), version)
    return conversation


def test_responses_before_and_after_a_long_one_keep_their_order():
    conversation = asking(1, 12, 1)
    long = metadata(1, 2000)
    data = answer(0, metadata(1, 1), 1) + answer(1, long, 12) + answer(2, metadata(1, 2), 1)
    received = list(conversation.receive_in_steps(data))
    answers = [each for each in received if each is not None]
    assert [correlation_id for correlation_id, _ in answers] == [0, 1, 2]
    assert answers[1][1] == long and answers[1][1].request is not None
    assert received[0] is not None and received[1] is None and received[-1] is not None
    assert len(received) > 2000 // ITEMS_A_STEP and conversation.pending == 0


def test_a_short_response_is_one_step():
    assert len(list(asking(1).receive_in_steps(answer(0, metadata(1, 10), 1)))) == 1


def test_requests_may_be_sent_while_a_long_response_is_read():
    conversation = asking(12)
    steps = conversation.receive_in_steps(answer(0, metadata(1, 2000), 12))
    assert next(steps) is None
    assert conversation.send(MetadataRequest(), 1)[0] == 1 and conversation.pending == 2
    assert finish(steps)[0] == 0 and conversation.pending == 1
    assert [each for each, _ in conversation.receive(answer(1, metadata(1, 1), 1))] == [1]


def test_nothing_overtakes_a_long_response():
    conversation = asking(12, 1)
    steps = conversation.receive_in_steps(answer(0, metadata(1, 2000), 12))
    assert next(steps) is None
    with pytest.raises(RuntimeError):
        conversation.receive(answer(1, metadata(1, 1), 1))
    assert finish(steps)[0] == 0
    assert [each for each, _ in conversation.receive(answer(1, metadata(1, 1), 1))] == [1]


def test_a_long_response_that_cannot_be_ends_the_conversation():
    conversation = asking(1, 12)
    broken = answer(1, metadata(1, 2000), 12)[:-1] + b"\x05"
    assert len(broken) > conversations.LONG_BYTES
    received = []
    with pytest.raises(ProtocolError) as caught:
        for each in conversation.receive_in_steps(answer(0, metadata(1, 1), 1) + broken):
            received.append(each)
    assert received[0][0] == 0 and (caught.value.api, caught.value.version) == ("metadata", 12)
    with pytest.raises(ProtocolError) as later:
        conversation.send(MetadataRequest(), 1)
    assert later.value is caught.value


def test_a_long_request_has_its_place_when_it_is_complete():
    conversation = Conversation("kiel")
    request = commit(1, 1000)
    steps = conversation.send_in_steps(request, 9)
    assert next(steps) is None
    assert conversation.send(MetadataRequest(), 1)[0] == 0
    at_once = Conversation("kiel", first_correlation_id=1)
    assert finish(steps) == at_once.send(request, 9)
    assert conversation.pending == 2


def test_a_long_request_that_cannot_be_encoded_changes_nothing():
    conversation = Conversation("kiel")
    request = commit(1, 1000)
    request.topics[0].partitions[-1].committed_offset = "text"
    with pytest.raises(ProtocolError, match="committed_offset"):
        finish(conversation.send_in_steps(request, 9))
    assert conversation.pending == 0 and conversation.send(MetadataRequest(), 1)[0] == 0


def test_a_version_of_api_versions_refused_is_read_in_steps_too():
    refusal = ApiVersionsResponse(error_code=35)
    assert finish(ApiVersionsResponse.decode_in_steps(refusal.encode(0), 4)) == refusal


@pytest.mark.skipif(compiled_codec.compiled is None, reason="requires the compiled codec")
def test_large_fetch_response_with_few_partitions_takes_one_step():
    topic = FetchableTopicResponse(topic="t", partitions=[PartitionData(records=b"x" * 100000)])
    data = FetchResponse(responses=[topic]).encode(12)
    assert list(FetchResponse.decode_in_steps(data, 12)) == [FetchResponse.decode(data, 12)]
