"""The console's HTTPS certificate, which is reloaded when its files change, and what PEM files contain."""

from __future__ import annotations

import re
import ssl
from pathlib import Path
from typing import Final

from replica.client.errors import InvalidArgument
from replica.rpc.tls import HTTP1, Contexts, TlsFiles

_CERTIFICATE: Final = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


def reloading_context(certificate: str, key: str) -> ssl.SSLContext:
    """Return a server's context that gives each handshake the current files. Raises `OSError` or `ValueError`."""
    contexts = Contexts(TlsFiles(certificate=certificate, key=key or certificate), server=True, protocols=(HTTP1,))

    def select(connection: ssl.SSLSocket | ssl.SSLObject, _name: str | None, _context: object) -> None:
        connection.context = contexts.current()

    context = contexts.current()
    context.sni_callback = select  # also called for a client that names no server
    return context


def expiry_of(certificate: str) -> float:
    """Return when the first certificate of a chain expires, in Unix time; 0 if the file is unusable."""
    from cryptography import x509  # slow to import

    try:
        chain = x509.load_pem_x509_certificates(Path(certificate).read_bytes())
    except (OSError, ValueError):
        return 0.0
    return min(each.not_valid_after_utc.timestamp() for each in chain)


def read_certificates(path: str) -> list[bytes]:
    """Return each certificate in a PEM file, and none of its keys; none for an empty path. Raises `InvalidArgument`."""
    if not path:
        return []
    try:
        certificates = _CERTIFICATE.findall(Path(path).read_bytes())
    except OSError as error:
        raise InvalidArgument(f"cannot read the CA file {path}: {error.strerror}") from None
    if not certificates:
        raise InvalidArgument(f"the CA file {path} has no certificate in PEM format")
    return [each + b"\n" for each in certificates]
