"""A Kerberos KDC on this machine: Debian's, with a realm, files and a port of its own."""
import contextlib
import os
import shutil
import socket
import socketserver
import struct
import threading
import time

from tests.support import process
from tests.support.kafka import free_ports

REALM = "KIEL.TEST"
TOOLS = ("kdb5_util", "kadmin.local", "krb5kdc")
START_SECONDS = 20
# For clients, and for Java's brokers: the port is of TCP alone.
KRB5_CONF = """\
[libdefaults]
  default_realm = {realm}
  dns_lookup_kdc = false
  dns_canonicalize_hostname = false
  rdns = false
  udp_preference_limit = 1
[realms]
  {realm} = {{
    kdc = 127.0.0.1:{port}
  }}
"""
KDC_CONF = """\
[kdcdefaults]
  kdc_listen = ""
  kdc_tcp_listen = 127.0.0.1:{port}
[realms]
  {realm} = {{
    database_name = {directory}/principals
    key_stash_file = {directory}/stash
    acl_file = {directory}/acl
  }}
"""


def lacking():
    """What is not on this machine for a KDC, or None."""
    missing = [tool for tool in TOOLS if shutil.which(tool) is None]
    return "%s is not on PATH (Debian's package krb5-kdc has it)" % missing[0] if missing else None


@contextlib.contextmanager
def running_kdc():
    made = Kdc()
    try:
        made.start()
        yield made
    finally:
        made.close()


def _der(tag, *parts):
    body = b"".join(parts)
    return struct.pack("BB", tag, len(body)) + body


def _krb_error(code):
    """Encode a KRB-ERROR (RFC 4120, section 5.9.1) with only its required fields."""

    def integer(value):
        return _der(0x02, struct.pack("B", value))

    realm = _der(0x1B, REALM.encode("ascii"))
    service = _der(0x30, _der(0xA0, integer(2)), _der(0xA1, _der(0x30, _der(0x1B, b"krbtgt"), realm)))
    now = _der(0x18, time.strftime("%Y%m%d%H%M%SZ", time.gmtime()).encode("ascii"))
    fields = {0: integer(5), 1: integer(30), 4: now, 5: integer(0), 6: integer(code), 9: realm, 10: service}
    return _der(0x7E, _der(0x30, *[_der(0xA0 + number, fields[number]) for number in sorted(fields)]))


class _ReusingServer(socketserver.TCPServer):
    allow_reuse_address = True


class _Unavailable(socketserver.StreamRequestHandler):
    def handle(self):
        (length,) = struct.unpack(">i", self.rfile.read(4))
        self.rfile.read(length)
        response = _krb_error(29)
        self.wfile.write(struct.pack(">i", len(response)) + response)


class Kdc(object):
    """``config`` is the path of the krb5.conf by which others find it."""

    def __init__(self):
        self._server = process.Server("kiel-kdc-")
        self._port = free_ports(1)[0]
        self.config = self._path("krb5.conf")
        self._with_files = ["env", "KRB5_CONFIG=" + self.config, "KRB5_KDC_PROFILE=" + self._path("kdc.conf")]

    def start(self):
        for name, text in (("krb5.conf", KRB5_CONF), ("kdc.conf", KDC_CONF)):
            with open(self._path(name), "w") as target:
                target.write(text.format(realm=REALM, port=self._port, directory=self._server.directory))
        self._run("kdb5_util", "create", "-s", "-r", REALM, "-P", "master")
        self._serve()

    def _serve(self):
        self._server.start(self._with_files + ["krb5kdc", "-n"])
        self._wait()

    @contextlib.contextmanager
    def outage(self):
        """Refuse connections during the block."""
        self._server.kill()
        try:
            yield
        finally:
            self._serve()

    @contextlib.contextmanager
    def unavailable(self):
        """Answer every request with KDC_ERR_SVC_UNAVAILABLE during the block, as a starting Active Directory does."""
        with self.outage():
            server = _ReusingServer(("127.0.0.1", self._port), _Unavailable)
            thread = threading.Thread(target=server.serve_forever)
            thread.start()
            try:
                yield
            finally:
                server.shutdown()
                thread.join()
                server.server_close()

    def close(self):
        self._server.close()

    def keytab(self, principal):
        """The path of a file with the principal's keys, which are made when it is first asked for."""
        path = self._path(principal.replace("/", "-") + ".keytab")
        if not os.path.exists(path):
            self._run("kadmin.local", "addprinc", "-randkey", principal)
            self._run("kadmin.local", "ktadd", "-k", path, principal)
        return path

    def limit_tickets(self, principal, seconds):
        """Set the lifetime of the principal's future tickets."""
        self._run("kadmin.local", "modprinc", "-maxlife", "%d seconds" % seconds, principal)

    def replace_key(self, principal):
        """Give the principal a key that its keytab lacks."""
        self._run("kadmin.local", "cpw", "-randkey", principal)

    def _run(self, *command):
        process.run(self._with_files + list(command))

    def _path(self, name):
        return os.path.join(self._server.directory, name)

    def _wait(self):
        end = time.time() + START_SECONDS
        while True:
            try:
                socket.create_connection(("127.0.0.1", self._port), 1).close()
                return
            except socket.error:
                assert self._server.running and time.time() < end, self._server.log()[-4000:]
                time.sleep(0.05)
