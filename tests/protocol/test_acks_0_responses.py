"""A Conversation discards the responses to requests with acks=0, and no others."""

import struct

import pytest

from kiel.exc import ProtocolError
from kiel.protocol.conversation import LAST_CORRELATION_ID, LONG_BYTES, Conversation, CorrelationError
from kiel.protocol.metadata import MetadataRequest, MetadataResponse
from kiel.protocol.produce import PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse

METADATA = MetadataResponse().encode(1)


def produced(version=7, error_code=0, count=1):
    partitions = [PartitionProduceResponse(index=index, error_code=error_code) for index in range(count)]
    body = ProduceResponse(responses=[TopicProduceResponse(name="orders", partition_responses=partitions)])
    return b"\0" * ProduceResponse.is_flexible(version) + body.encode(version)


def frame(correlation_id, body=METADATA):
    return struct.pack(">ii", 4 + len(body), correlation_id) + body


def conversation_of(requests, first_id=0):
    """Send a Produce request with acks=0 for each "p" in `requests`, and a Metadata request for each "m"."""
    conversation = Conversation("kiel", first_correlation_id=first_id)
    for letter in requests:
        if letter == "p":
            conversation.send(ProduceRequest(acks=0), 7, answered=False)
        else:
            conversation.send(MetadataRequest(), 1)
    return conversation


def receive(conversation, ids, metadata_ids):
    frames = [frame(each, METADATA if each in metadata_ids else produced()) for each in ids]
    return [received for each in frames for received, _ in conversation.receive(each)]


@pytest.mark.parametrize("ids", [[0, 1, 2, 3, 4, 5], [1, 2, 4], [0, 2, 4, 5], [2, 4]])
def test_server_may_answer_any_request_with_acks_0(ids):
    conversation = conversation_of("ppmpmp")
    assert receive(conversation, ids, [2, 4]) == [2, 4]
    assert conversation.pending == 0


def test_correlation_ids_wrap_around():
    conversation = conversation_of("pppm", first_id=LAST_CORRELATION_ID - 1)
    assert receive(conversation, [LAST_CORRELATION_ID - 1, LAST_CORRELATION_ID, 0, 1], [1]) == [1]


def test_long_response_is_discarded():
    conversation = conversation_of("pm")
    ((received, _),) = conversation.receive(frame(0, produced(count=LONG_BYTES // 20)) + frame(1))
    assert received == 1


@pytest.mark.parametrize("version", [2, 7, 12])
def test_error_in_response_fails_the_conversation(version):
    conversation = Conversation("kiel")
    for _ in range(2):
        conversation.send(ProduceRequest(acks=0), version, answered=False)
    assert conversation.receive(frame(0, produced(version))) == []
    with pytest.raises(ProtocolError, match=r"orders\[0\] that were sent with acks=0 failed with error code 6"):
        conversation.receive(frame(1, produced(version, error_code=6)))


@pytest.mark.parametrize(
    "requests, accepted, unexpected",
    [
        pytest.param("pm", [], 2, id="never sent"),
        pytest.param("p", [], 1, id="never sent, nothing in flight"),
        pytest.param("pm", [], -(2**31), id="negative"),
        pytest.param("pm", [0], 0, id="repeated acks=0 response"),
        pytest.param("mpm", [0], 0, id="repeated response"),
        pytest.param("pmp", [1], 0, id="out of order"),
        pytest.param("pmp", [], 2, id="dropped request before acks=0"),
        pytest.param("pmm", [], 2, id="dropped request"),
    ],
)
def test_other_correlation_ids_are_errors(requests, accepted, unexpected):
    conversation = conversation_of(requests)
    metadata_ids = [index for index, letter in enumerate(requests) if letter == "m"]
    receive(conversation, accepted, metadata_ids)
    with pytest.raises(CorrelationError):
        receive(conversation, [unexpected], metadata_ids)


@pytest.mark.parametrize("is_answered", [True, False])
def test_id_of_a_sasl_token_is_an_error(is_answered):
    conversation = Conversation("kiel")
    token_id, _ = conversation.send_token(b"token", is_answered)
    if is_answered:
        assert conversation.receive(struct.pack(">i", 0)) == [(token_id, b"")]
    with pytest.raises(CorrelationError):
        receive(conversation, [token_id], [])
