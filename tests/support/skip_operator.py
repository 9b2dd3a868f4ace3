"""The operator's side of a skip request, step by step."""

from tornado import gen

from kiel.coordination.skips.skip_channel import SkipChannel
from kiel.runtime import clock

# A member responds well within this time, or not at all.
PATIENCE_SECONDS = 9


class Operator:
    """`client` is any connected client. The commit metadata is spelled out here, because it is a stored format."""

    def __init__(self, client, offset, tp=("t", 0), group="g"):
        self._channel = SkipChannel(client, group)
        self._tp = tp
        self._offset = offset

    @gen.coroutine
    def write(self, text):
        assert not (yield self._channel.write({self._tp: (self._offset, text)}))

    @gen.coroutine
    def read(self):
        return (yield self._channel.read([self._tp]))[self._tp][1]

    @gen.coroutine
    def reply(self, prefix):
        """Return the token of the member's reply, or None if there is none."""
        deadline = clock.now() + PATIENCE_SECONDS
        while clock.now() < deadline:
            text = yield self.read()
            if text.startswith(prefix):
                return text[len(prefix) :]
            yield gen.sleep(0.2)

    @gen.coroutine
    def request(self):
        """Return the token of the member that is ready to skip the record, or None."""
        yield self.write("kiel-skip=requested")
        return (yield self.reply("kiel-skip=ready,"))

    @gen.coroutine
    def confirm(self, token):
        """Return whether the member has skipped the record."""
        yield self.write("kiel-skip=confirmed," + token)
        return (yield self.reply("kiel-skip=skipped,")) == token

    @gen.coroutine
    def skip(self):
        token = yield self.request()
        return token is not None and (yield self.confirm(token))
