"""The internal clients that write retries and dead letters, and a consumer's writer outside ``process()``."""

import asyncio
from typing import Any

from kiel import compression, constants
from kiel.clients.admin import Admin
from kiel.clients.internal import internal_api
from kiel.clients.producer import Producer
from kiel.exc import ClosedError
from kiel.handlers.failures.dead_letters import DeadLetters
from kiel.handlers.failures.events import DeadLetterLog
from kiel.handlers.failures.failure_producer import FailureProducer
from kiel.handlers.failures.failure_topic_names import FailureTopicNames
from kiel.protocol.records import BatchBuilder
from kiel.runtime import escaping, futures
lazy from kiel.protocol.records.record_interface import Record
lazy from kiel.runtime.background_tasks import BackgroundTasks

log = escaping.logger(__name__)


class OutputProducer(Producer):
    """Produces retries, dead letters and transactional output, of any size that their topics accept.

    It compresses where it can, because a source record may fit the size limit only when compressed.
    """

    def __init__(self, transactional_id: str | None, **client_settings: Any) -> None:
        largest = constants.MAX_FRAME_BYTES
        super().__init__(
            serializer=bytes,
            compression="gzip" if transactional_id is None else "lz4",
            max_request_bytes=largest,
            buffer_bytes=2 * largest,
            transactional_id=transactional_id,
            # Key order needs the offset of each retry, which a pipelined batch may not get after a broker restart.
            max_in_flight_requests=1,
            **client_settings,
        )
        # The input of a cancelled write is redelivered, so close() has no loss to report.
        self._outcomes.unseen.stop()

    def disable_compression(self) -> None:
        """Leave new batches uncompressed."""
        self.compression = None
        self._prototype = BatchBuilder(compression.number(None), None)


def failure_topics(client_settings: dict[str, Any], transactional_id: str | None = None) -> FailureProducer:
    """Return a FailureProducer with unconnected clients."""
    return FailureProducer(OutputProducer(transactional_id, **client_settings), Admin(**client_settings))


class DeadLetterWriter:
    """Writes to ``dlq.GROUP.TOPIC``. Its clients connect for the first write, and close with the owner of `tasks`."""

    def __init__(
        self, group: str, client_settings: dict[str, Any], tasks: BackgroundTasks, template: str | None = None
    ) -> None:
        self._names = FailureTopicNames(group, dead_letter=template)
        self._tasks = tasks
        self._log = DeadLetterLog(log, group)
        producer = OutputProducer(None, **client_settings)
        self._topics = FailureProducer(producer, Admin(**client_settings))
        self._dead_letters = DeadLetters(self._names, self._topics, writer="loop")
        # The record of an unfinished write is redelivered, so the process need not wait for it.
        internal_api.disable_exit_flush(producer)
        tasks.on_close(self._topics.close)

    def write(self, record: Record, error: BaseException, attempts: int) -> asyncio.Task[None]:
        """Make one attempt. The Task raises KielError on failure, and the consumer's close() cancels it."""
        if self._tasks.has_closed:
            raise ClosedError("cannot write a dead letter, because the consumer is closed")
        task = asyncio.create_task(self._write(record, error, attempts), eager_start=False)
        self._tasks.cancel_on_close([futures.keep_quiet(task)])
        return task

    async def _write(self, record: Record, error: BaseException, attempts: int) -> None:
        await self._topics.connect()
        self._topics.admin.check()
        await self._dead_letters.put(record, attempts, error)
        self._log.written(record, error)
