"""Stepwise decoding of large messages: each step is short, and the result equals that of a single call."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kiel.exc import ProtocolError
from kiel.protocol import compiled_codec
from kiel.protocol import conversation as conversations
from kiel.protocol.api_versions import ApiVersionsResponse
from kiel.protocol.chunked_decoder import ITEMS_A_STEP, finish
from kiel.protocol.conversation import Conversation
from kiel.protocol.fetch import FetchableTopicResponse, FetchResponse, PartitionData
from kiel.protocol.metadata import (
    MetadataRequest,
    MetadataResponse,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from tests.protocol.test_hostile_bytes import mutations
from tests.support.messages import any_message


def outcome(call):
    """Return the call's result, or the attributes of the ProtocolError that it raises."""
    try:
        return call()
    except ProtocolError as error:
        return error.reason, error.api, error.version, error.position


@given(any_message())
def test_stepwise_decoding_matches_single_call_for_any_message(drawn):
    """Invariant: both decoders return the same message."""
    message, version = drawn
    data = message.encode(version)
    read = finish(type(message).decode_in_steps(data, version))
    assert read == type(message).decode(data, version) and read.decoded_version == version


@given(data=st.data(), drawn=any_message())
def test_stepwise_decoding_matches_single_call_for_corrupt_bytes(data, drawn):
    """Invariant: both decoders return the same value, or raise the same error at the same position."""
    message, version = drawn
    changed = data.draw(mutations(message.encode(version)))
    cls = type(message)
    assert outcome(lambda: finish(cls.decode_in_steps(changed, version))) == outcome(
        lambda: cls.decode(changed, version)
    )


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


SHAPES = [(1, 1000), (10, 100), (1000, 1)]


@pytest.mark.parametrize("topics, partitions", SHAPES)
def test_each_step_decodes_a_bounded_number_of_array_items(topics, partitions):
    data = metadata(topics, partitions).encode(12)
    steps = list(MetadataResponse.decode_in_steps(data, 12))
    assert len(steps) > 1000 // ITEMS_A_STEP
    assert steps[:-1] == [None] * (len(steps) - 1) and steps[-1] == metadata(topics, partitions)


def response_frame(correlation_id, response, version):
    tags = b"\0" if version >= 9 else b""
    body = response.encode(version)
    return struct.pack(">ii", 4 + len(tags) + len(body), correlation_id) + tags + body


def awaiting_metadata(*versions):
    conversation = Conversation("kiel")
    for version in versions:
        conversation.send(MetadataRequest(), version)
    return conversation


def test_responses_around_a_large_response_keep_their_order():
    conversation = awaiting_metadata(1, 12, 1)
    large = metadata(1, 2000)
    data = response_frame(0, metadata(1, 1), 1) + response_frame(1, large, 12) + response_frame(2, metadata(1, 2), 1)
    received = list(conversation.receive_in_steps(data))
    responses = [each for each in received if each is not None]
    assert [correlation_id for correlation_id, _ in responses] == [0, 1, 2]
    assert responses[1][1] == large and responses[1][1].request is not None
    assert received[0] is not None and received[1] is None and received[-1] is not None
    assert len(received) > 2000 // ITEMS_A_STEP and conversation.pending == 0


def test_small_response_is_decoded_in_one_step():
    assert len(list(awaiting_metadata(1).receive_in_steps(response_frame(0, metadata(1, 10), 1)))) == 1


def test_requests_can_be_sent_while_large_response_is_decoded():
    conversation = awaiting_metadata(12)
    steps = conversation.receive_in_steps(response_frame(0, metadata(1, 2000), 12))
    assert next(steps) is None
    assert conversation.send(MetadataRequest(), 1)[0] == 1 and conversation.pending == 2
    assert finish(steps)[0] == 0 and conversation.pending == 1
    assert [each for each, _ in conversation.receive(response_frame(1, metadata(1, 1), 1))] == [1]


def test_receive_raises_while_large_response_is_decoded():
    conversation = awaiting_metadata(12, 1)
    steps = conversation.receive_in_steps(response_frame(0, metadata(1, 2000), 12))
    assert next(steps) is None
    with pytest.raises(RuntimeError):
        conversation.receive(response_frame(1, metadata(1, 1), 1))
    assert finish(steps)[0] == 0
    assert [each for each, _ in conversation.receive(response_frame(1, metadata(1, 1), 1))] == [1]


def test_corrupt_large_response_fails_all_later_calls():
    conversation = awaiting_metadata(1, 12)
    broken = response_frame(1, metadata(1, 2000), 12)[:-1] + b"\x05"
    assert len(broken) > conversations.LONG_BYTES
    received = []
    with pytest.raises(ProtocolError) as caught:
        for each in conversation.receive_in_steps(response_frame(0, metadata(1, 1), 1) + broken):
            received.append(each)
    assert received[0][0] == 0 and (caught.value.api, caught.value.version) == ("metadata", 12)
    with pytest.raises(ProtocolError) as later:
        conversation.send(MetadataRequest(), 1)
    assert later.value is caught.value


def test_unsupported_version_api_versions_response_is_decoded_stepwise():
    rejection = ApiVersionsResponse(error_code=35)
    assert finish(ApiVersionsResponse.decode_in_steps(rejection.encode(0), 4)) == rejection


@pytest.mark.skipif(compiled_codec.compiled is None, reason="requires the compiled codec")
def test_large_fetch_response_with_few_partitions_takes_one_step():
    topic = FetchableTopicResponse(topic="t", partitions=[PartitionData(records=b"x" * 100000)])
    data = FetchResponse(responses=[topic]).encode(12)
    assert list(FetchResponse.decode_in_steps(data, 12)) == [FetchResponse.decode(data, 12)]
