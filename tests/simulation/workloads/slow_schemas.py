"""A format for raw bytes whose schema lookups take time, like those in a schema registry."""

import asyncio

from kiel.serde.interface import Deferred, NotReady, Serde
from tests.simulation.history import FAULT, record_id

# Records with consecutive ids share a schema.
RECORDS_PER_SCHEMA = 12


class SlowSchemas(Serde):
    """``decode(data)`` converts a value once its schema is known. Lookups are instant after the faults."""

    def __init__(self, process, decode=bytes):
        self._process = process
        self._decode = decode
        self._lookups = {}

    def _require_schema(self, data):
        world = self._process.world
        schema = record_id(data) // RECORDS_PER_SCHEMA
        if schema not in self._lookups and not world.have_faults_ended:
            seconds = min(self._process.random.choice([0.001, 0.03, 0.3, 2]), world.faults_end_at - world.now())
            self._lookups[schema] = asyncio.get_running_loop().create_future()
            world.network.call_at(world.now() + seconds, self._lookups[schema].set_result, None)
            world.history.begin(FAULT, "schema lookup").end = world.now() + seconds
        if schema in self._lookups and not self._lookups[schema].done():
            raise NotReady(f"schema {schema} is being looked up", self._lookups[schema], 100, 0, ())
        return data

    def encode(self, value, topic, is_key):
        data = bytes(value)
        try:
            return self._require_schema(data)
        except NotReady:
            return Deferred(len(data), lambda: self._require_schema(data))

    def decoder(self, topic, is_key):
        return lambda data, headers=None: self._decode(self._require_schema(data))
