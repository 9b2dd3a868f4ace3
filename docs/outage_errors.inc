Add your library's classes to ``outage_errors=(ConnectionError, TimeoutError)`` to cover refused, dropped and silent connections, and failed DNS
lookups. The table does not cover an HTTP status such as 503, so
raise ConnectionError for it in your handler.

.. list-table::
   :header-rows: 1

   * - Library
     - Add
   * - psycopg 3
     - ``psycopg.OperationalError``
   * - psycopg2
     - ``psycopg2.OperationalError``
   * - asyncpg
     - ``asyncpg.ConnectionDoesNotExistError``, ``asyncpg.CannotConnectNowError``, ``socket.gaierror``
   * - PyMySQL, aiomysql
     - ``pymysql.OperationalError``
   * - sqlite3
     - ``sqlite3.OperationalError``
   * - SQLAlchemy, Django
     - The driver's classes
   * - PyMongo
     - ``pymongo.errors.AutoReconnect``
   * - redis-py
     - ``redis.ConnectionError``
   * - Elasticsearch
     - ``elasticsearch.ConnectionError``
   * - Tornado's AsyncHTTPClient
     - ``tornado.simple_httpclient.HTTPStreamClosedError``, ``tornado.simple_httpclient.HTTPTimeoutError``, ``socket.gaierror``
   * - httpx
     - ``httpx.NetworkError``, ``httpx.RemoteProtocolError``
   * - aiohttp
     - ``aiohttp.ClientConnectionError``, ``aiohttp.ClientPayloadError``
   * - requests
     - ``requests.ConnectionError``, ``requests.exceptions.ChunkedEncodingError``
   * - boto3
     - ``botocore.exceptions.EndpointConnectionError``, ``botocore.exceptions.ConnectionClosedError``
   * - grpcio
     - ``grpc.RpcError``

Some bad records also match:

- psycopg 3: A value too large for its index. Add ``psycopg.errors.ProgramLimitExceeded`` to ``dont_retry``.
- psycopg2: A value too large for its index. Add ``psycopg2.errors.ProgramLimitExceeded`` to ``dont_retry``.
- PyMySQL, aiomysql: Some invalid values, such as a date (``error.args[0] == 1292``). Raise ``kiel.Reject`` for those codes.
- sqlite3: Errors in your SQL, such as a missing column. Those records wait until you fix the statement.
- grpcio: Every status matches. Raise ``kiel.Reject`` if ``error.code()`` blames the record, as INVALID_ARGUMENT does.
