"""The consumer group "archive" stores the orders in SQLite, with bulk inserts."""

import contextlib
import sqlite3

from tornado import gen, ioloop

import kiel
from validation import check


class Archive:
    def __init__(self, create_member, database):
        self.consumer = create_member(
            "archive", max_poll_records=500, fetch_interval_ms=1000, max_wait_time=2000
        )
        self.database = database

    def start(self, topic):
        return kiel.consume_until_closed(self.consumer, topic, self.store, batch=True)

    @gen.coroutine
    def store(self, orders):
        check(orders)
        yield self.consumer.commit_offsets()  # commits the previous batch
        yield ioloop.IOLoop.current().run_in_executor(None, self.insert, orders)

    def insert(self, orders):
        with contextlib.closing(sqlite3.connect(self.database)) as db, db:
            db.execute("CREATE TABLE IF NOT EXISTS orders (id PRIMARY KEY, item)")
            db.executemany("INSERT OR REPLACE INTO orders VALUES (:id, :item)", orders)
