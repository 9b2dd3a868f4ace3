"""A Kerberos KDC on this machine: Debian's, with a realm, files and a port of its own."""
import contextlib
import os
import socket
import time

from tests.support import maven, process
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
    missing = [tool for tool in TOOLS if maven.which(tool) is None]
    return "%s is not on PATH (Debian's package krb5-kdc has it)" % missing[0] if missing else None


@contextlib.contextmanager
def running_kdc():
    made = Kdc()
    try:
        made.start()
        yield made
    finally:
        made.close()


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
