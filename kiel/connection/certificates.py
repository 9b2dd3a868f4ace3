"""Builds SSL contexts from PEM files or text, and rebuilds them when the files change."""

import contextlib
import os
import re
import ssl
import tempfile
import threading

import six
from tornado import netutil

from kiel import config_file_reader, escaping, settings
from kiel.exc import ConfigurationError

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, Dict, Iterator, List, Match, Optional, Tuple  # noqa: F401

    FileVersion = Optional[Tuple[int, int, float, float]]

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


class CertificateLoader(object):
    """Loads the dict `options` of the setting `name`. ``renewed`` is the latest reloaded context, or None.

    :param ask_password: called at most once, if the key is encrypted and `options` has no password
    """

    def __init__(self, name, options, ask_password):
        # type: (str, Dict[str, Any], Optional[Callable[[], str]]) -> None
        self.renewed = None  # type: Optional[ssl.SSLContext]
        self._name = name
        self._options = dict(options)
        self._ask_password = ask_password
        self._texts = {}  # type: Dict[str, str]
        self._paths = {}  # type: Dict[str, str]
        for key in PEM_OPTIONS:
            if options.get(key) is not None:
                self._add(key, options[key])
        self._loaded_state = None  # type: Optional[List[FileVersion]]
        self._failed_state = None  # type: Optional[List[FileVersion]]
        self._lock = threading.Lock()

    def _add(self, key, value):
        # type: (str, Any) -> None
        value = getattr(value, "__fspath__", lambda: value)()
        if not isinstance(value, (bytes, six.text_type)) or not value:
            raise ConfigurationError(
                "%s: %s must be a path or PEM text, not %s" % (self._name, key, settings.describe(value))
            )
        text = decode_pem(value) if isinstance(value, bytes) else value
        if PEM_MARKER in text:
            self._texts[key] = _normalize_pem(text)
        else:
            # The working directory may change before a reload.
            path = os.path.expanduser(os.fsdecode(value) if six.PY3 else value)  # type: Any
            self._paths[key] = path if os.path.isabs(path) else os.path.join(os.getcwd(), path)

    @property
    def is_stale(self):
        # type: () -> bool
        """Whether a file has changed since it was last loaded."""
        return self._file_state() != self._loaded_state

    def load(self):
        # type: () -> ssl.SSLContext
        """Return a new context, or raise ConfigurationError."""
        state = self._file_state()
        try:
            context = self._build()
        except (EnvironmentError, TypeError, ValueError) as error:
            sources = ["%s=%s" % (key, settings.describe_path(self._options[key])) for key in self._paths]
            sources += ["%s=<PEM text>" % key for key in self._texts]
            raise ConfigurationError(
                "%s cannot be used: %s (%s)" % (self._name, error, ", ".join(sorted(sources)) or "no files")
            )
        self._loaded_state = state
        self._ask_password = None
        return context

    def reload(self):
        # type: () -> None
        """Update ``renewed``, unless the files are unusable, as in the middle of a renewal. Runs in a thread."""
        with self._lock:
            state = self._file_state()
            if state == self._loaded_state:
                return
            try:
                self.renewed = self.load()
            except ConfigurationError as error:
                if state != self._failed_state:
                    log.warning("cannot reload the TLS certificates; using the previous ones: %s", error)
                self._failed_state = state
            else:
                log.info("reloaded the TLS certificates")

    def _file_state(self):
        # type: () -> List[FileVersion]
        return [_file_version(path) for _, path in sorted(self._paths.items())]

    def _build(self):
        # type: () -> ssl.SSLContext
        options = {key: value for key, value in self._options.items() if key in ("ciphers", "ssl_version")}  # type: Any
        # Python 2.7 has no client-only protocol.
        options.setdefault("ssl_version", getattr(ssl, "PROTOCOL_TLS_CLIENT", ssl.PROTOCOL_SSLv23))
        context = netutil.ssl_options_to_context(options)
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
            text = self._text("ca_certs")
            context.load_verify_locations(ca_path if text is None else None, cadata=text)
        with self._as_file("certfile") as certfile, self._as_file("keyfile") as keyfile:
            try:
                if certfile is not None:
                    context.load_cert_chain(certfile, keyfile, self._password)
            except ssl.SSLError as error:
                if "PEM lib" in str(error):
                    raise ValueError(_NO_PAIR)
                raise
        return context

    def _password(self):
        # type: () -> bytes
        """Without this callback, OpenSSL would prompt on the terminal and block the event loop."""
        if self._options.get("password") is None:
            if self._ask_password is None:
                raise ValueError(_ENCRYPTED)
            self._options["password"] = self._ask_password()
        return six.ensure_binary(self._options["password"])

    def _text(self, key):
        # type: (str) -> Optional[str]
        """Return the option's PEM text, or None if it is unset or OpenSSL can read its file directly."""
        # A pipe can be read only once.
        if key not in self._paths or not os.path.isfile(self._paths[key]):
            return self._texts.get(key)
        data = config_file_reader.read(self._paths[key], PEM_LIMIT_MIB)
        return None if config_file_reader.encoding_of(data) == "utf-8" else _normalize_pem(decode_pem(data))

    @contextlib.contextmanager
    def _as_file(self, key):
        # type: (str) -> Iterator[Optional[str]]
        """Yield the option's path, or None. The ssl module loads keys only from files."""
        text = self._text(key)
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


def decode_pem(data):
    # type: (bytes) -> str
    """Decode the contents of a PEM file. Only its comments can have characters that are not ASCII."""
    return data.decode(config_file_reader.encoding_of(data), "replace")


def _normalize_pem(text):
    # type: (str) -> str
    """Restore the line breaks that properties files and environment variables remove or escape."""

    def wrap(block):
        # type: (Match[str]) -> str
        lines = re.findall(".{1,64}", "".join(block.group(2).split()))
        return "\n".join(["", block.group(1)] + lines + [block.group(3), ""])

    # CA bundles have non-ASCII comments, which the ssl module rejects.
    return _PEM_BLOCK.sub(wrap, text.encode("ascii", "ignore").decode("ascii").replace("\\n", "\n"))


def _file_version(path):
    # type: (str) -> FileVersion
    """Return a value that changes when the file is rewritten or replaced, or None if it is inaccessible."""
    try:
        status = os.stat(path)
    except (EnvironmentError, TypeError, ValueError):
        return None
    return status.st_ino, status.st_size, status.st_mtime, status.st_ctime
