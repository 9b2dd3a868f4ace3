"""Detects brokers that close the connection on an oversized request (``socket.request.max.bytes``).

Such a broker sends no error, so the disconnect looks like any other. Guessing is unsafe: splitting a batch that was in
fact appended would duplicate its records. After repeated disconnects the producer therefore probes the broker on a
dedicated connection, with requests addressed to an illegal topic name so that they cannot append anything. The size
is to blame only if the broker answers every small probe and disconnects on every probe of the suspect size.
"""
import logging

from tornado import gen

from kiel import clock
from kiel.exc import BrokerConnectionError, KielError, RequestTimeoutError
from kiel.producing.batch_size_estimator import RETRY_SECONDS
from kiel.protocol import records
from kiel.protocol.produce import PartitionProduceData, ProduceRequest, TopicProduceData

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Dict, List, Set, Tuple  # noqa: F401

log = logging.getLogger(__name__)

LANE = "size probe"

# A broker with a lower limit could not serve ordinary metadata and group requests.
MIN_SUSPECT_BYTES = 4096

PROBE_ROUNDS = 3


def payload_bytes(request):
    # type: (Any) -> int
    """The size of the record batches in a ProduceRequest."""
    return sum(len(part.records) for topic in request.topic_data or () for part in topic.partition_data)


class RequestLimits(object):
    """:param client: the producer
    :param tasks: its Tasks
    """

    def __init__(self, client, tasks):
        # type: (Any, Any) -> None
        self._client, self._tasks = client, tasks
        # {broker id: (a payload size that it rejects, when that finding expires)}
        self._rejected = {}  # type: Dict[int, Tuple[int, float]]
        self._probing = set()  # type: Set[int]

    def is_oversized(self, broker_id, request, error, is_retry):
        # type: (int, Any, Any, bool) -> bool
        """Whether `request` is known to have failed because of its size. Starts a probe if that is only suspected."""
        if not _is_disconnect(error):
            return False
        size = payload_bytes(request)
        rejected, expires_at = self._rejected.get(broker_id, (float("inf"), 0.0))
        if size >= rejected and clock.now() < expires_at:
            return True
        if is_retry and size >= MIN_SUSPECT_BYTES and broker_id not in self._probing:
            self._tasks.spawn(self._probe(broker_id, request))
        return False

    @gen.coroutine
    def _probe(self, broker_id, request):
        # type: (int, Any) -> Any
        builder = records.builder(request.magic)
        builder.append(0, None, b"", None)
        small = _probe_like(request, [("?", [PartitionProduceData(index=0, records=builder.build())])])
        large = _probe_like(request, [(topic.name, topic.partition_data) for topic in request.topic_data])
        self._probing.add(broker_id)
        try:
            for probe in [small, large] * PROBE_ROUNDS + [small]:
                if (yield self._disconnects(broker_id, probe)) != (probe is large):
                    return
            self._rejected[broker_id] = payload_bytes(request), clock.now() + RETRY_SECONDS
            log.info("broker %d closes the connection on requests of %d bytes", broker_id, payload_bytes(request))
        except KielError as error:
            log.debug("the request size probe of broker %d was inconclusive: %s", broker_id, error)
        finally:
            self._probing.remove(broker_id)
            self._client.cluster.disconnect(broker_id, LANE)

    @gen.coroutine
    def _disconnects(self, broker_id, probe):
        # type: (int, Any) -> Any
        connection = yield self._client.cluster.connection(broker_id, LANE)
        try:
            # Not the client's send(): an overridden handle_produce_response would count a probe as a failed record.
            yield connection.send(probe)
        except KielError as error:
            if not _is_disconnect(error):
                raise
            raise gen.Return(True)
        raise gen.Return(False)


def _is_disconnect(error):
    # type: (Any) -> bool
    """Whether the broker closed an established connection."""
    if not isinstance(error, BrokerConnectionError) or isinstance(error, RequestTimeoutError):
        return False
    return error.stage in ("read", "write")


def _probe_like(request, topics):
    # type: (Any, List[Tuple[str, Any]]) -> Any
    """A request of the same version with these batches, under illegal topic names of the same length."""
    probe = ProduceRequest(
        transactional_id=request.transactional_id, acks=request.acks or 1, timeout_ms=request.timeout_ms,
        topic_data=[TopicProduceData(name="?" + name[1:], partition_data=parts) for name, parts in topics],
    )  # fmt: skip
    probe.magic, probe.codec, probe.transaction_version = request.magic, request.codec, request.transaction_version
    return probe
