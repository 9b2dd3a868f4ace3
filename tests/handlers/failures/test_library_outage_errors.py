"""The manual's table of ``outage_errors`` covers the errors that the real client libraries raise in an outage.

The libraries run in a child process, because Django's settings and gRPC's threads would outlive the test.
"""

import asyncio
import contextlib
import multiprocessing
import os
import pkgutil
import re
import socket
import socketserver
import sqlite3
import struct
import threading
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from unittest import mock

import pytest
from tornado.httpclient import AsyncHTTPClient

import kiel
from kiel.handlers.failures.error_classifier import ORDINARY, OUTAGE, PERMANENT, ErrorClassifier
from tests.support.processing_helpers import SHORT_BACKOFF, dead_letters, member, produce_orders, total_committed
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

TABLE = Path(__file__).parents[3] / "docs" / "outage_errors.inc"
HOST = "127.0.0.1"
URL = "http://%s:%d/"
POSTGRES = {"user": "billing", "password": "unused"}


def libpq_options(timeout):
    """libpq's shortest timeout is 2 s."""
    return {"sslmode": "disable", "gssencmode": "disable", "connect_timeout": max(2, timeout)}


def call_psycopg(host, port, timeout):
    import psycopg

    with contextlib.closing(psycopg.connect(host=host, port=port, **POSTGRES, **libpq_options(timeout))) as connection:
        connection.execute("SELECT 1")


def call_psycopg2(host, port, timeout):
    import psycopg2

    with contextlib.closing(psycopg2.connect(host=host, port=port, **POSTGRES, **libpq_options(timeout))) as connection:
        connection.cursor().execute("SELECT 1")


async def call_asyncpg(host, port, timeout):
    import asyncpg

    connection = await asyncpg.connect(host=host, port=port, timeout=timeout, ssl=False, **POSTGRES)
    await connection.execute("SELECT 1")


def call_pymysql(host, port, timeout):
    import pymysql

    pymysql.connect(host=host, port=port, user="billing", read_timeout=timeout)


async def call_aiomysql(host, port, timeout):
    import aiomysql

    # aiomysql has no read timeout.
    await asyncio.wait_for(aiomysql.connect(host=host, port=port, user="billing"), timeout)


def call_sqlalchemy(host, port, timeout):
    import sqlalchemy

    options = {**POSTGRES, **libpq_options(timeout)}
    sqlalchemy.create_engine("postgresql+psycopg://%s:%d" % (host, port), connect_args=options).connect()


async def call_sqlalchemy_asyncpg(host, port, timeout):
    from sqlalchemy.ext.asyncio import create_async_engine

    options = {"timeout": timeout, "ssl": False, **POSTGRES}
    await create_async_engine("postgresql+asyncpg://%s:%d" % (host, port), connect_args=options).connect()


def call_django(host, port, timeout):
    import django
    from django.conf import settings
    from django.db.utils import ConnectionHandler

    if not settings.configured:
        settings.configure()
        django.setup()
    database = {name.upper(): value for name, value in POSTGRES.items()}
    database.update(
        ENGINE="django.db.backends.postgresql", NAME="billing", HOST=host, PORT=port, OPTIONS=libpq_options(timeout)
    )
    ConnectionHandler({"default": database})["default"].cursor().execute("SELECT 1")


def call_pymongo(host, port, timeout):
    import pymongo

    # PyMongo waits for this timeout whatever the fault is.
    with pymongo.MongoClient(host, port, serverSelectionTimeoutMS=100, connectTimeoutMS=100) as client:
        client.billing.orders.insert_one({})


def call_redis(host, port, timeout):
    import redis

    with redis.Redis(host, port, socket_timeout=timeout, retry=None) as client:
        client.get("order")


async def call_redis_asyncio(host, port, timeout):
    import redis.asyncio

    async with redis.asyncio.Redis(host=host, port=port, socket_timeout=timeout, retry=None) as client:
        await client.get("order")


def call_httpx(host, port, timeout):
    import httpx

    httpx.get(URL % (host, port), timeout=timeout).raise_for_status()


async def call_httpx_async(host, port, timeout):
    import httpx

    async with httpx.AsyncClient(timeout=timeout) as client:
        (await client.get(URL % (host, port))).raise_for_status()


async def call_aiohttp(host, port, timeout):
    import aiohttp

    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=timeout)) as session:
        async with session.get(URL % (host, port), raise_for_status=True) as response:
            await response.read()


def call_requests(host, port, timeout):
    import requests

    requests.get(URL % (host, port), timeout=timeout).raise_for_status()


async def call_tornado(host, port, timeout):
    with contextlib.closing(AsyncHTTPClient(force_instance=True)) as client:
        await client.fetch(URL % (host, port), request_timeout=timeout)


def call_boto3(host, port, timeout):
    import boto3
    from botocore.config import Config

    config = Config(read_timeout=timeout, retries={"total_max_attempts": 1})
    credentials = {"aws_access_key_id": "unused", "aws_secret_access_key": "unused", "region_name": "us-east-1"}
    with contextlib.closing(
        boto3.client("sqs", endpoint_url=URL % (host, port), config=config, **credentials)
    ) as client:
        client.list_queues()


def call_grpc(host, port, timeout):
    import grpc

    with grpc.insecure_channel("ipv4:%s:%d" % (host, port), [("grpc.enable_http_proxy", 0)]) as channel:
        channel.unary_unary("/Billing/Bill")(b"", timeout=timeout)


def call_elasticsearch(host, port, timeout):
    import elasticsearch

    with elasticsearch.Elasticsearch(URL % (host, port), request_timeout=timeout, max_retries=0) as client:
        client.info()


TCP = ["refused", "closed", "reset", "silent"]
# Only the libraries that resolve names in Python can be given a failed lookup without a DNS server.
TCP_AND_DNS = [*TCP, "unresolved"]
HTTP = [*TCP_AND_DNS, "closed during response"]
SESSION = ["starting up", "closed during query"]

# Each call's rows in the table, and its outages
CLIENTS = {
    call_psycopg: (["psycopg 3"], TCP + SESSION),
    call_psycopg2: (["psycopg2"], TCP + SESSION),
    call_asyncpg: (["asyncpg"], TCP_AND_DNS + SESSION),
    call_pymysql: (["PyMySQL, aiomysql"], TCP_AND_DNS),
    call_aiomysql: (["PyMySQL, aiomysql"], TCP_AND_DNS),
    call_sqlalchemy: (["SQLAlchemy, Django", "psycopg 3"], TCP + SESSION),
    call_sqlalchemy_asyncpg: (["SQLAlchemy, Django", "asyncpg"], TCP_AND_DNS + SESSION),
    call_django: (["SQLAlchemy, Django", "psycopg 3"], TCP + SESSION),
    call_pymongo: (["PyMongo"], TCP_AND_DNS),
    call_redis: (["redis-py"], TCP_AND_DNS),
    call_redis_asyncio: (["redis-py"], TCP_AND_DNS),
    call_elasticsearch: (["Elasticsearch"], HTTP),
    call_tornado: (["Tornado's AsyncHTTPClient"], HTTP),
    call_httpx: (["httpx"], HTTP),
    call_httpx_async: (["httpx"], HTTP),
    call_aiohttp: (["aiohttp"], HTTP),
    call_requests: (["requests"], HTTP),
    call_boto3: (["boto3"], HTTP),
    call_grpc: (["grpcio"], TCP),
}


def read_table():
    """Return the introduction, and {library: (its "Add" cell, its note)}."""
    table, *items = TABLE.read_text(encoding="utf-8").split("\n- ")
    notes = dict(item.split(": ", 1) for item in items)
    introduction, _header, *rows = table.split("\n   * - ")
    cells = [row.split("\n     -") for row in rows]
    return introduction, {library: (add, notes.get(library, "")) for library, add in cells}


def classes_in(text):
    return [pkgutil.resolve_name(name) for name in re.findall(r"``(\w+(?:\.\w+)+)``", text)]


def advised_options(call):
    """Return the `dont_retry` and `outage_errors` that the manual advises for a call."""
    introduction, rows = read_table()
    dont_retry = []
    outage_errors = [ConnectionError, TimeoutError]
    for library in CLIENTS[call][0]:
        add, note = rows[library]
        outage_errors += classes_in(add)
        if "``dont_retry``" in note:
            dont_retry += classes_in(note)
    return {"dont_retry": dont_retry, "outage_errors": outage_errors}


def isolate_environment():
    """Keep the libraries away from proxies, the user's own settings and EC2's metadata service."""
    for name in list(os.environ):
        if name.lower().endswith("_proxy") or name.startswith(("AWS_", "PG", "DJANGO_", "OTEL_")):
            del os.environ[name]
    os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, no_proxy="*")
    os.environ.update(AWS_SHARED_CREDENTIALS_FILE=os.devnull)


def close(connection):
    """Close gracefully. Unread bytes would turn that into a reset."""
    connection.shutdown(socket.SHUT_WR)
    stay_silent(connection)


def reset(connection):
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


def stay_silent(connection):
    while connection.recv(65536):
        pass


def respond(response, connection):
    connection.recv(65536)
    connection.sendall(response)
    close(connection)


def postgres_message(kind, body):
    return kind + struct.pack("!i", len(body) + 4) + body


def postgres_error(severity, sqlstate):
    return postgres_message(b"E", b"S%s\0V%s\0C%s\0Mfailed\0\0" % (severity, severity, sqlstate))


def respond_to_query(response, connection):
    """Accept a PostgreSQL login, and respond to the first query. An empty response closes the connection."""
    parameters = [b"server_version\x0017.0", b"client_encoding\0UTF8", b"DateStyle\0ISO", b"TimeZone\0UTC"]
    messages = [(b"R", bytes(4)), *[(b"S", each + b"\0") for each in parameters], (b"K", bytes(8)), (b"Z", b"I")]
    connection.recv(65536)
    connection.sendall(b"".join(postgres_message(*each) for each in messages))
    connection.recv(65536)
    connection.sendall(response)
    (stay_silent if response else close)(connection)


def send_mysql_error(connection):
    body = b"\xff" + struct.pack("<H", 1292) + b"#22007Incorrect date value"
    connection.sendall(struct.pack("<I", len(body)) + body)
    close(connection)


SERVERS = {
    "closed": close,
    "reset": reset,
    "silent": stay_silent,
    "starting up": partial(respond, postgres_error(b"FATAL", b"57P03")),
    "closed during query": partial(respond_to_query, b""),
    "value too large": partial(respond_to_query, postgres_error(b"ERROR", b"54000") + postgres_message(b"Z", b"I")),
    "invalid date": send_mysql_error,
    "closed during response": partial(respond, b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n{"),
    "bad request": partial(respond, b"HTTP/1.1 400 Bad Request\r\nContent-Length: 2\r\n\r\n{}"),
}


@contextlib.contextmanager
def faulty_port(fault):
    def handle(connection, *_):
        with contextlib.suppress(OSError):  # the client may leave first
            SERVERS[fault](connection)

    with socketserver.ThreadingTCPServer((HOST, 0), handle, bind_and_activate=False) as server:
        server.daemon_threads = True
        server.server_bind()
        if fault in ("refused", "unresolved"):
            yield server.server_address[1]
            return
        server.server_activate()
        threading.Thread(target=server.serve_forever, args=[0.02]).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


def raised_by(call, fault):
    with contextlib.ExitStack() as stack:
        host = HOST
        port = stack.enter_context(faulty_port(fault))
        if fault == "unresolved":
            host = "localhost"
            stack.enter_context(mock.patch("socket.getaddrinfo", fail_lookup))
        with pytest.raises(Exception) as raised:
            result = call(host, port, 0.2 if fault == "silent" else 30)
            if asyncio.iscoroutine(result):
                asyncio.run(result)
    return raised.value


def fail_lookup(*args, **kwargs):
    raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")


def check_outages(call):
    options = advised_options(call)
    errors = {fault: raised_by(call, fault) for fault in CLIENTS[call][1]}

    def missed(outage_errors):
        classifier = ErrorClassifier(options["dont_retry"], outage_errors)
        return {fault: error for fault, error in errors.items() if classifier.classify(error).kind != OUTAGE}

    assert missed(options["outage_errors"]) == {}
    for listed in classes_in(read_table()[1][CLIENTS[call][0][0]][0]):
        assert missed([each for each in options["outage_errors"] if each is not listed]), "%r is not needed" % listed


def classify(call, fault):
    return ErrorClassifier(**advised_options(call)).classify(raised_by(call, fault)).kind


def check_reject(call, fault):
    classifier = ErrorClassifier(**advised_options(call))
    error = raised_by(call, fault)
    assert classifier.classify(error).kind == OUTAGE
    with pytest.raises(kiel.Reject) as raised:
        raise kiel.Reject("invalid order") from error
    assert classifier.classify(raised.value).kind == PERMANENT


@pytest.fixture(scope="module")
def in_child():
    """A function that runs function(*arguments) in the child process, and returns its result."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), isolate_environment) as pool:
        yield lambda function, *arguments: pool.submit(function, *arguments).result()


def test_every_row_is_tested():
    assert set(read_table()[1]) == {"sqlite3"} | {library for libraries, _ in CLIENTS.values() for library in libraries}


def test_locked_or_unreachable_sqlite_file_is_an_outage(tmp_path):
    classifier = ErrorClassifier((), classes_in(read_table()[1]["sqlite3"][0]))

    def verdict(path, statement):
        with pytest.raises(sqlite3.Error) as raised, contextlib.closing(sqlite3.connect(path, timeout=0)) as database:
            database.execute(statement)
        return classifier.classify(raised.value).kind

    path, insert = tmp_path / "orders.db", "INSERT INTO orders VALUES (NULL)"
    with contextlib.closing(sqlite3.connect(path)) as owner:
        owner.execute("CREATE TABLE orders (id NOT NULL)")
        assert verdict(path, insert) == ORDINARY
        assert verdict(path, "SELECT total FROM orders") == OUTAGE  # as the table's note warns
        owner.execute("BEGIN EXCLUSIVE")
        assert verdict(path, insert) == OUTAGE
    assert verdict(tmp_path / "unmounted" / "orders.db", insert) == OUTAGE


@pytest.mark.release
@pytest.mark.parametrize("call", CLIENTS)
def test_listed_classes_are_sufficient_and_necessary(in_child, call):
    in_child(check_outages, call)


@pytest.mark.parametrize("call", [call for call, (_, faults) in CLIENTS.items() if faults is HTTP])
def test_bad_request_is_not_an_outage(in_child, call):
    assert in_child(classify, call, "bad request") == ORDINARY


@pytest.mark.parametrize("call", [call_psycopg, call_psycopg2, call_sqlalchemy, call_django])
def test_dont_retry_excludes_oversized_value(in_child, call):
    assert in_child(classify, call, "value too large") == PERMANENT


@pytest.mark.parametrize("call, fault", [(call_pymysql, "invalid date"), (call_grpc, "refused")])
def test_reject_overrides_broad_class(in_child, call, fault):
    in_child(check_reject, call, fault)


@pytest.mark.embedded
def test_process_retries_until_http_server_recovers(orders, logbook, monkeypatch):
    """With one attempt and no circuit breaker, only `outage_errors` keeps a record out of the dead-letter topic."""

    async def scenario(port):
        async def bill(record):
            await AsyncHTTPClient().fetch(URL % (HOST, port))

        def count(event):
            return consumer.health()["processing"]["events"][event]

        await produce_orders(orders, 3)
        consumer = member(orders)
        options = {"max_attempts": 1, "circuit_breaker_threshold": None, **advised_options(call_tornado)}
        processing = consumer.process(bill, **options, **SHORT_BACKOFF)
        await until(lambda: count("failed") >= 9 or count("dead_lettered"))
        monkeypatch.setitem(SERVERS, "closed", partial(respond, b"HTTP/1.1 204 No Content\r\n\r\n"))
        await until(lambda: count("done") + count("dead_lettered") == 3)
        await consumer.close()
        await processing
        assert await dead_letters(orders) == [] and await total_committed(orders) == 3

    with faulty_port("closed") as port:
        asyncio.run(scenario(port))
    logbook.expect("HTTPStreamClosedError")
