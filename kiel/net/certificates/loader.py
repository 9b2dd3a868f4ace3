"""Builds SSL contexts from PEM files, PEM text or PKCS12 stores, and rebuilds them when the files change.

Python loads keys only from files, so PEM text passes through an in-memory file on Linux, and otherwise through a
private temporary file, which kiel then deletes.
"""

import contextlib
import os
import re
import ssl
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import Any
lazy import tempfile

from tornado.escape import utf8

from kiel import config_file_reader, settings
from kiel.exc import ConfigurationError, MissingDependencyError
from kiel.net.certificates import key_stores
from kiel.runtime import escaping

type FileVersion = tuple[int, int, float, float] | None

log = escaping.logger(__name__)

PEM_OPTIONS = ("ca_certs", "certfile", "keyfile")
PEM_MARKER = "-----BEGIN "
PEM_LIMIT_MIB = 16

_PEM_BLOCK = re.compile(r"(-----BEGIN [A-Z0-9 ]+-----)([A-Za-z0-9+/=\s]*)(-----END [A-Z0-9 ]+-----)")
_ENCRYPTED = 'the key is encrypted; set "password" (ssl.key.password)'
_NO_PAIR = (
    "certfile must contain a PEM certificate and, without a keyfile, its PEM key; "
    "if the key is encrypted, check the password"
)


class CertificateLoader:
    """Loads the dict `options` of the setting `name`. ``renewed`` is the latest reloaded context, or None.

    :param ask_password: called at most once, if the key is encrypted and `options` has no password
    """

    def __init__(self, name: str, options: Mapping[str, Any], ask_password: Callable[[], str] | None) -> None:
        self.renewed: ssl.SSLContext | None = None
        self._name = name
        self._options = dict(options)
        self._ask_password = ask_password
        self._texts: dict[str, str] = {}
        self._paths: dict[str, str] = {}
        for key in PEM_OPTIONS:
            if options.get(key) is not None:
                self._add(key, options[key])
        self._loaded_state: list[FileVersion] | None = None
        self._failed_state: list[FileVersion] | None = None
        # {process id: lock}. A lock created now could predate a fork, or the patching of gevent.
        self._locks: dict[int, threading.Lock] = {}

    def _add(self, key: str, value: Any) -> None:
        if isinstance(value, os.PathLike):
            value = os.fspath(value)
        if not isinstance(value, (bytes, str)) or not value:
            raise ConfigurationError(
                "%s: %s must be a path or PEM text, not %s" % (self._name, key, settings.describe(value))
            )
        text = decode_pem(value) if isinstance(value, bytes) else value
        if PEM_MARKER in text:
            self._texts[key] = _normalize_pem(text)
        else:
            # The working directory may change before a reload.
            path = os.path.expanduser(os.fsdecode(value))
            self._paths[key] = path if os.path.isabs(path) else os.path.join(os.getcwd(), path)

    @property
    def is_stale(self) -> bool:
        """Whether a file has changed since it was last loaded."""
        return self._file_state() != self._loaded_state

    def load(self) -> ssl.SSLContext:
        """Return a new context, or raise ConfigurationError."""
        state = self._file_state()
        try:
            context = self._build()
        except (OSError, TypeError, ValueError) as error:
            sources = ["%s=%s" % (key, settings.describe_path(self._options[key])) for key in self._paths]
            sources += ["%s=<PEM text>" % key for key in self._texts]
            # A file name may be a misplaced secret.
            reason = getattr(error, "strerror", None) if getattr(error, "filename", None) else error
            text = "%s cannot be used: %s (%s)" % (self._name, reason, ", ".join(sorted(sources)) or "no files")
        else:
            self._loaded_state = state
            self._ask_password = None
            return context
        # Outside the except clause, the traceback does not show the original error either.
        raise ConfigurationError(text)

    def reload(self) -> None:
        """Update ``renewed``, unless the files are unusable, as in the middle of a renewal. Runs in a thread."""
        with self._locks.setdefault(os.getpid(), threading.Lock()):
            state = self._file_state()
            if state == self._loaded_state:
                return
            try:
                self.renewed = self.load()
            except (ConfigurationError, MissingDependencyError) as error:
                if state != self._failed_state:
                    log.warning("cannot reload the TLS certificates; using the previous ones: %s", error)
                self._failed_state = state
            else:
                log.info("reloaded the TLS certificates")

    def _file_state(self) -> list[FileVersion]:
        return [_file_version(path) for _, path in sorted(self._paths.items())]

    def _build(self) -> ssl.SSLContext:
        context = ssl.SSLContext(self._options.get("ssl_version", ssl.PROTOCOL_TLS_CLIENT))
        if "ciphers" in self._options:
            context.set_ciphers(self._options["ciphers"])
        check_hostname = settings.flag(self._name + ": check_hostname", self._options.get("check_hostname", True))
        context.check_hostname = False
        context.verify_mode = self._options.get("cert_reqs", ssl.CERT_REQUIRED)
        context.check_hostname = check_hostname and context.verify_mode != ssl.CERT_NONE
        ca_path = self._paths.get("ca_certs")
        if "ca_certs" not in self._options:
            context.load_default_certs()
        elif ca_path and os.path.isdir(ca_path):
            context.load_verify_locations(capath=ca_path)
        else:
            self._load_ca_certs(context)
        if self._options.get("certfile") is not None:
            self._load_certfile(context)
        return context

    def _load_ca_certs(self, context: ssl.SSLContext) -> None:
        data = self._read("ca_certs")
        if key_stores.is_pkcs12(data):
            context.load_verify_locations(cadata=key_stores.trusted_certificates(data, self._secret("ca_password")))
            # Java trusts every entry of a trust store, even an intermediate CA or a server's own certificate.
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        else:
            text = self._text("ca_certs", data)
            context.load_verify_locations(self._paths.get("ca_certs") if text is None else None, cadata=text)

    def _load_certfile(self, context: ssl.SSLContext) -> None:
        data = self._read("certfile")
        if key_stores.is_pkcs12(data):
            if self._options.get("keyfile") is not None:
                raise ValueError("certfile is a PKCS12 store, which contains its own key; remove keyfile")
            # The key may pass through a temporary file, so it stays encrypted.
            passphrase = os.urandom(16).hex().encode("ascii")
            with self._as_file("certfile", self._store_as_pem(data, passphrase)) as path:
                context.load_cert_chain(path or "", password=passphrase)
            return
        with self._as_file("certfile", self._text("certfile", data)) as certfile:
            with self._as_file("keyfile", self._text("keyfile", self._read("keyfile"))) as keyfile:
                try:
                    context.load_cert_chain(certfile or "", keyfile, self._password)
                except ssl.SSLError as error:
                    if "PEM lib" in str(error):
                        raise ValueError(_NO_PAIR)
                    raise

    def _store_as_pem(self, data: bytes, passphrase: bytes) -> str:
        try:
            return key_stores.key_and_chain(data, self._secret("password"), passphrase)
        except key_stores.LockedStoreError:
            if self._secret("password") is not None or self._ask_password is None:
                raise
        return key_stores.key_and_chain(data, self._password(), passphrase)

    def _secret(self, key: str) -> bytes | None:
        return utf8(self._options.get(key))

    def _password(self) -> bytes:
        """Without this callback, OpenSSL would prompt on the terminal and block the event loop."""
        if self._options.get("password") is None:
            if self._ask_password is None:
                raise ValueError(_ENCRYPTED)
            self._options["password"] = self._ask_password()
        password: str | bytes = self._options["password"]
        return utf8(password)

    def _read(self, key: str) -> bytes:
        """Return the contents of the option's file, or nothing unless it is a regular file."""
        # A pipe can be read only once.
        if key not in self._paths or not os.path.isfile(self._paths[key]):
            return b""
        data = config_file_reader.read(self._paths[key], PEM_LIMIT_MIB)
        if key_stores.is_jks(data):
            raise ValueError("%s %s" % (key, key_stores.JKS_ADVICE))
        return data

    def _text(self, key: str, data: bytes) -> str | None:
        """Return the option's PEM text, or None if it is unset or OpenSSL can read its file, `data`, directly."""
        if data[:1] < b"\x80" and b"\0" not in data[:2]:  # It starts with ASCII text.
            return self._texts.get(key)
        return _normalize_pem(decode_pem(data))

    @contextlib.contextmanager
    def _as_file(self, key: str, text: str | None) -> Iterator[str | None]:
        """Yield a path for `text`, or else the option's path or None. The ssl module loads keys only from files."""
        if text is None:
            yield self._paths.get(key)
        elif hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd"):
            with os.fdopen(os.memfd_create(key), "wb") as target:
                target.write(text.encode("ascii"))
                target.flush()
                yield "/proc/self/fd/%d" % target.fileno()
        else:
            # Windows cannot reopen a NamedTemporaryFile while it is open.
            descriptor, path = tempfile.mkstemp()
            try:
                with os.fdopen(descriptor, "wb") as target:
                    target.write(text.encode("ascii"))
                yield path
            finally:
                os.remove(path)


def decode_pem(data: bytes) -> str:
    """Return the ASCII characters of a PEM file in any encoding. Only its comments can have others."""
    return data.replace(b"\0", b"").decode("ascii", "ignore")


def _normalize_pem(text: str) -> str:
    """Restore the line breaks that properties files and environment variables remove or escape."""

    def wrap(block: re.Match[str]) -> str:
        lines = re.findall(".{1,64}", "".join(block.group(2).split()))
        return "\n".join(["", block.group(1)] + lines + [block.group(3), ""])

    # CA bundles have non-ASCII comments, which the ssl module rejects.
    return _PEM_BLOCK.sub(wrap, text.encode("ascii", "ignore").decode("ascii").replace("\\n", "\n"))


def _file_version(path: str) -> FileVersion:
    """Return a value that changes when the file is rewritten or replaced, or None if it is inaccessible."""
    try:
        status = os.stat(path)
    except OSError, TypeError, ValueError:
        return None
    return status.st_ino, status.st_size, status.st_mtime, status.st_ctime
