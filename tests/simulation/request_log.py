"""Describes a request and its response in one line of the history."""

from kiel.protocol import errors
from tests.simulation.history import format_ids
from tests.simulation.request_trace import read_batch

PERIODIC_APIS = {"api_versions", "metadata", "fetch", "heartbeat", "consumer_group_heartbeat"}
PERIODIC_APIS |= {"share_fetch", "share_group_heartbeat"}
_ROUTINE = PERIODIC_APIS | {"group_coordinator", "offset"}


def describe(call, response):
    return f"{call.api} {_DESCRIBERS.get(call.api, _describe_error)(call.body, response)}"


def is_routine(call, response):
    """Whether only a verbose history should show the request."""
    return call.api in _ROUTINE and getattr(response, "assignment", None) is None


def has_news(call, response):
    """Whether the response answers a rare request, or has an error, an assignment or records."""
    if call.api not in PERIODIC_APIS or getattr(response, "error_code", 0) or not is_routine(call, response):
        return True
    topics = response.responses if call.api in ("fetch", "share_fetch") else ()
    return any(each.records or each.error_code for topic in topics for each in topic.partitions)


def _name(code):
    return errors.lookup(code).name if code else "ok"


def _describe_error(request, response):
    return f"-> {_name(getattr(response, 'error_code', 0))}"


def _describe_produce(request, response):
    parts = []
    for topic, results in zip(request.topic_data, response.responses):
        for data, result in zip(topic.partition_data, results.partition_responses):
            batch = read_batch(topic.name, data, result)
            ids = format_ids(batch.record_ids)
            outcome = _name(result.error_code) if result.error_code else f"offset {result.base_offset}"
            producer = "/".join(map(str, batch.producer))
            parts.append(f"{topic.name}[{data.index}] {ids} as {producer} seq {batch.sequence} -> {outcome}")
    return "; ".join(parts)


def _describe_init_producer_id(request, response):
    outcome = _name(response.error_code) if response.error_code else f"{response.producer_id}/{response.producer_epoch}"
    return f"{request.producer_id}/{request.producer_epoch} -> {outcome}"


def _describe_end_txn(request, response):
    action = "commit" if request.committed else "abort"
    return f"{action} as {request.producer_id}/{request.producer_epoch} -> {_name(response.error_code)}"


def _describe_add_partitions(request, response):
    return "; ".join(
        f"{topic.name}[{each.partition_index}] -> {_name(each.partition_error_code)}"
        for topic in response.results_by_topic_v3_and_below
        for each in topic.results_by_partition
    )


def _describe_commit(request, response):
    return "; ".join(
        f"{results.name}[{each.partition_index}] at {each.committed_offset} -> {_name(result.error_code)}"
        for topic, results in zip(request.topics, response.topics)
        for each, result in zip(topic.partitions, results.partitions)
    )


def _describe_offset_fetch(request, response):
    group = response.groups[0] if response.groups else response
    results = (
        f"{topic.name}[{each.partition_index}] {_name(each.error_code) if each.error_code else each.committed_offset}"
        for topic in group.topics
        for each in topic.partitions
    )
    return f"-> {'; '.join(results) or _name(group.error_code)}"


def _describe_heartbeat(request, response):
    outcome = _name(response.error_code) if response.error_code else f"epoch {response.member_epoch}"
    if response.assignment is not None:
        outcome += f", assignment {[each.partitions for each in response.assignment.topic_partitions]}"
    return f"epoch {request.member_epoch} -> {outcome}"


_DESCRIBERS = {
    "consumer_group_heartbeat": _describe_heartbeat,
    "produce": _describe_produce,
    "init_producer_id": _describe_init_producer_id,
    "end_txn": _describe_end_txn,
    "add_partitions_to_txn": _describe_add_partitions,
    "offset_commit": _describe_commit,
    "txn_offset_commit": _describe_commit,
    "offset_fetch": _describe_offset_fetch,
}
