"""Like group_member.py, but each event-loop iteration takes "iteration_seconds" while the file "busy_path" exists."""

import json
import logging
import os
import sys
import time

from tornado import gen, ioloop

from tests.support.group_member import Member, ranges


@gen.coroutine
def keep_busy(path, seconds):
    while seconds:
        if os.path.exists(path):
            time.sleep(seconds)
            yield gen.moment
        else:
            yield gen.sleep(0.1)


@gen.coroutine
def main(busy_path, iteration_seconds, **settings):
    member = Member(**settings)
    ioloop.IOLoop.current().spawn_callback(keep_busy, busy_path, iteration_seconds)
    yield member.consumer.connect()
    while True:
        batch = yield member.consumer.consume_records(member.topic)
        if batch:
            member.log("handled", ranges=ranges(batch))


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    ioloop.IOLoop.current().run_sync(lambda: main(**json.loads(sys.argv[1])))
