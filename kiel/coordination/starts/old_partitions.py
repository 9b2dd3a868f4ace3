"""Recognizes an old partition without record timestamps, by the modification times of its log segments.

After a starting broker's empty metadata, every topic looks new, and so would be read from its beginning. If all of a
partition's segments have changed since then, it may really be new, so it keeps that start.
"""

from collections.abc import Collection
from typing import Any

from tornado import gen

from kiel.consuming.offsets import offsets
from kiel.consuming.offsets.new_partition_offsets import offsets_at, read_offset
from kiel.exc import KielError
from kiel.protocol.list_offsets import LATEST
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.type_aliases import TP


@gen.coroutine
def end_offsets(client: Consumer, tps: Collection[TP], since: int) -> Any:
    """Return {tp: end offset or KielError}, without the partitions that may have no record from before `since`."""
    # Get the end offsets first, so that records written during the other lookup are not skipped.
    ends = yield offsets_at(client, tps, LATEST)
    found = {tp: end for tp, end in ends.items() if isinstance(end, KielError)}
    wanted = dict.fromkeys(set(ends) - set(found), since)
    requests = offsets.build_requests(wanted, client.cluster.leader, read_committed=False)
    for request in requests.values():
        request.by_segment = True
    results = (yield client.send(requests)) if wanted else {}
    for tp, result in offsets.merge(wanted, requests, results).items():
        start = read_offset(result)
        if isinstance(start, KielError):
            found[tp] = start
        # A broker whose clock has not reached `since` returns the end offset, which proves nothing.
        elif start is not None and 0 <= start < ends[tp]:
            found[tp] = ends[tp]
    return found
