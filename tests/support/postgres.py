"""A real PostgreSQL server on this machine, from PATH or from Debian's package."""

import contextlib
import glob
import os
import shutil
import signal

import psycopg

from tests.support import needs, process
from tests.support.kafka import free_ports
from tests.support.waiting import block_until

START_SECONDS = 180


@contextlib.contextmanager
def running_postgres():
    """Start a server that accepts any local connection, and yield its URL."""
    initdb = shutil.which("initdb") or max(glob.glob("/usr/lib/postgresql/*/bin/initdb"), default=None)
    if initdb is None:
        needs.missing("PostgreSQL is not installed")
    postgres = os.path.join(os.path.dirname(initdb), "postgres")
    (port,) = free_ports(1)
    url = f"postgresql://kiel@127.0.0.1:{port}/postgres"

    with contextlib.closing(process.Server("kiel-postgres-")) as server:
        as_user = []
        if os.getuid() == 0:
            # PostgreSQL refuses to run as root.
            shutil.chown(server.directory, "nobody")
            as_user = ["setpriv", "--reuid=nobody"]
        create = [initdb, "--username=kiel", "--auth=trust", "--locale=C", "--no-sync", "data"]
        process.run(as_user + create, timeout=START_SECONDS, cwd=server.directory)
        settings = [
            "--listen_addresses=127.0.0.1",
            "--unix_socket_directories=",
            "--max_connections=300",
            "--fsync=off",
            "--dynamic_shared_memory_type=mmap",
        ]
        server.start([*as_user, postgres, "-D", "data", f"--port={port}", *settings])
        try:
            connection = block_until(
                lambda: psycopg.connect(url), START_SECONDS, retry_on=psycopg.OperationalError, describe=server.log
            )
            connection.close()
            yield url
        finally:
            # SIGKILL would leave its shared memory behind.
            server.stop(signal.SIGQUIT)
