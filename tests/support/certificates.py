"""Certificates that the tests make for themselves, as files: of an authority, of servers, and of clients."""
import datetime
import ipaddress
import os
import ssl
import time

lazy from cryptography import x509
lazy from cryptography.hazmat.primitives import hashes, serialization
lazy from cryptography.hazmat.primitives.asymmetric import ec
lazy from cryptography.hazmat.primitives.serialization import pkcs12
lazy from cryptography.x509.oid import NameOID

from tests.support import maven, process

HOSTS = ("localhost", "127.0.0.1")
DAY, EPOCH = datetime.timedelta(days=1), datetime.datetime(1970, 1, 1)
# Of the files that Java reads: it takes none without.
STORE_PASSWORD = "store-password"


class Authority(object):
    """Signs certificates, all in files in `directory`. Its own is `path` (PEM), for those who trust it."""

    def __init__(self, directory, name="authority", parent=None):
        self.directory, self._name = directory, _name(name)
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._certificate = (parent or self)._sign(self._name, self._key, authority=True)
        self.path = self._write(name + ".pem", self._certificate.public_bytes(serialization.Encoding.PEM))

    def issue(self, name, hosts=HOSTS, expired=False, password=None):
        """The path of a file with a key and a certificate of it (PEM), as ssl's load_cert_chain takes it.

        With `password` (bytes) the key is encrypted. Beside it is the same as Java's brokers take it, with
        .p12 at its end.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = self._sign(_name(name), key, hosts, -DAY if expired else DAY)
        lock = serialization.BestAvailableEncryption(password) if password else serialization.NoEncryption()
        pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, lock)
        lock = serialization.BestAvailableEncryption(STORE_PASSWORD.encode("ascii"))
        store = pkcs12.serialize_key_and_certificates(name.encode("ascii"), key, certificate, None, lock)
        self._write(name + ".p12", store)
        return self._write(name + ".pem", pem + certificate.public_bytes(serialization.Encoding.PEM))

    def trust_store(self):
        """The path of a file that has Java trust this authority."""
        path = self.path.replace(".pem", ".trust.p12")
        keytool(path, "-importcert", "-alias", "authority", "-file", self.path, "-storetype", "PKCS12")
        return path

    def key_store(self, name):
        """Return the path of a PKCS12 key store that keytool has written, under a .jks name."""
        source = self.issue(name).replace(".pem", ".p12")
        path = os.path.join(self.directory, name + ".jks")
        keytool(path, "-importkeystore", "-srckeystore", source, "-srcstorepass", STORE_PASSWORD)
        return path

    def _sign(self, subject, key, hosts=(), lasts=DAY, authority=False):
        now = EPOCH + datetime.timedelta(seconds=int(time.time()))
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - 2 * DAY)
            .not_valid_after(now + lasts)
            .add_extension(x509.BasicConstraints(ca=authority, path_length=None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
            .add_extension(_usage(authority), critical=True)
        )
        if hosts:
            names = x509.SubjectAlternativeName([_host(host) for host in hosts])
            builder = builder.add_extension(names, critical=False)
        return builder.sign(self._key, hashes.SHA256())

    def _write(self, name, content):
        path = os.path.join(self.directory, name)
        with open(path, "wb") as target:
            target.write(content)
        return path


def keytool(store, *arguments):
    """Run Java's keytool on the file `store`, which has STORE_PASSWORD."""
    program = os.path.join(os.path.dirname(maven.java()), "keytool")
    options = ["-J-XX:+UseSerialGC", "-J-XX:TieredStopAtLevel=1", "-noprompt", "-storepass", STORE_PASSWORD]
    return process.run([program] + list(arguments) + options + ["-keystore", store])


def server_context(path, clients=None):
    """The SSLContext of a server with the certificate in the file `path`.

    It wants clients to show one by the Authority `clients`, if that isn't None.
    """
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    made.load_cert_chain(path)
    if clients is not None:
        made.verify_mode = ssl.CERT_REQUIRED
        made.load_verify_locations(clients.path)
    return made


def _name(text):
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _host(text):
    text = str(text)
    if text.replace(".", "").isdigit():
        return x509.IPAddress(ipaddress.ip_address(text))
    return x509.DNSName(text)


def _usage(authority):
    """A certificate either signs others or identifies who holds its key."""
    others = ("content_commitment", "key_encipherment", "data_encipherment", "key_agreement", "encipher_only")
    return x509.KeyUsage(
        digital_signature=not authority, key_cert_sign=authority, crl_sign=authority, decipher_only=False,
        **dict.fromkeys(others, False)
    )
