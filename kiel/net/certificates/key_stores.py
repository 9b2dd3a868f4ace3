"""Recognizes Java's key stores and trust stores by content, and converts PKCS12 stores to PEM."""

import re
from typing import Any

from kiel import libraries

JKS_ADVICE = (
    "is a JKS store, which is not supported. Convert it with "
    "`keytool -importkeystore -srckeystore STORE -destkeystore STORE.p12 -deststoretype PKCS12`"
)

# An ASN.1 sequence, in any length form, that starts with version 3 (RFC 7292, section 4)
_PKCS12 = re.compile(b"\x30(?:[\x00-\x80]|\x81.|\x82.{2}|\x83.{3}|\x84.{4})\x02\x01\x03\x30", re.DOTALL)
# JKS and JCEKS
_JKS_MAGIC = (b"\xfe\xed\xfe\xed", b"\xce\xce\xce\xce")


class LockedStoreError(ValueError):
    """The password is missing or wrong, or the store is damaged. The library does not distinguish these."""


def is_pkcs12(data: bytes) -> bool:
    return _PKCS12.match(data) is not None


def is_jks(data: bytes) -> bool:
    return data.startswith(_JKS_MAGIC)


def trusted_certificates(data: bytes, password: bytes | None) -> str:
    """Return all certificates of a PKCS12 store as PEM text, or raise ValueError."""
    _, certificates = _open(data, password, "trust store", '"ca_password" (ssl.truststore.password)')
    if not certificates:
        raise ValueError("the PKCS12 trust store contains no certificates")
    return _as_pem(certificates)


def key_and_chain(data: bytes, password: bytes | None, passphrase: bytes) -> str:
    """Return a PKCS12 store's first key, encrypted with `passphrase`, and its chain as PEM, or raise ValueError."""
    key, certificates = _open(data, password, "key store", '"password" (ssl.keystore.password)')
    if key is None or not certificates:
        raise ValueError("the PKCS12 key store contains no private key with a certificate; it may be a trust store")
    from cryptography.hazmat.primitives import serialization

    encryption = serialization.BestAvailableEncryption(passphrase)
    pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
    return pem.decode("ascii") + _as_pem(_chain(certificates))


def _open(data: bytes, password: bytes | None, kind: str, setting: str) -> tuple[Any, list[Any]]:
    """Return the private key or None, and the certificates, starting with the key's."""
    with libraries.required("cryptography"):
        from cryptography.exceptions import UnsupportedAlgorithm
        from cryptography.hazmat.primitives.serialization import pkcs12
    try:
        key, certificate, others = pkcs12.load_key_and_certificates(data, password or None)
    except UnsupportedAlgorithm as error:
        raise ValueError("cannot read the PKCS12 %s: %s" % (kind, error))
    except ValueError:
        advice = "the password is wrong or the file is damaged; check" if password else "it requires a password; set"
        raise LockedStoreError("cannot open the PKCS12 %s: %s %s" % (kind, advice, setting)) from None
    return key, ([] if certificate is None else [certificate]) + others


def _chain(certificates: list[Any]) -> list[Any]:
    """Return the first certificate and its issuers in order. A key store may also hold unrelated certificates."""
    chain = certificates[:1]
    while chain[-1].issuer != chain[-1].subject:
        issuers = [each for each in certificates if each.subject == chain[-1].issuer and each not in chain]
        if not issuers:
            break
        chain.append(issuers[0])
    return chain


def _as_pem(certificates: list[Any]) -> str:
    from cryptography.hazmat.primitives.serialization import Encoding

    return b"".join(each.public_bytes(Encoding.PEM) for each in certificates).decode("ascii")
