"""Classification of deserializer errors as transient."""

import errno
import subprocess
import sys

import pytest
from tornado import httpclient, iostream, simple_httpclient, web

from kiel.serde.record_deserializer import is_transient
from tests.support.group_scripts import scripted_group
from tests.support.loop import on_loop
from tests.support.single_consumers import single_consumer, take

TRANSIENT_ERRORS = [
    httpclient.HTTPClientError(599),
    simple_httpclient.HTTPTimeoutError("while connecting"),
    simple_httpclient.HTTPStreamClosedError("closed"),
    iostream.StreamClosedError(),
] + [OSError(code, "down") for code in (errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EHOSTDOWN, errno.ENETDOWN)]


@pytest.mark.parametrize("error", TRANSIENT_ERRORS, ids=repr)
@on_loop()
def test_transient_deserializer_error_skips_no_record(logbook, error):
    failures = [error]

    def deserializer(value):
        if failures:
            raise failures.pop()
        return int(value)

    with scripted_group(1) as cluster:
        consumer = yield single_consumer(cluster, deserializer=deserializer, retry_backoff_ms=1)
        yield take(consumer, 5)
        assert not consumer.skipped
        yield consumer.close()
    logbook.expect("is held at offset")


@pytest.mark.parametrize(
    "error", [httpclient.HTTPClientError(404), web.HTTPError(599), OSError(errno.ENOENT, "schema"), OSError("bad gzip")]
)
def test_http_404_and_file_errors_are_not_transient(error):
    assert not is_transient(error)


@pytest.mark.real_time
def test_classification_does_not_import_the_http_client():
    program = (
        "import sys; from kiel.serde.record_deserializer import is_transient; "
        "assert not is_transient(ValueError()) and 'tornado.httpclient' not in sys.modules"
    )
    subprocess.check_call([sys.executable, "-c", program])
