"""TLS support: builds `ssl` contexts from PEM files, reloads them on change, and reads peer certificates.

The files are checked for each new connection, so a certificate is renewed by replacing them; established connections
are not affected. If the new files are unreadable or half written, the previous context stays in use and a warning is
logged.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

_LOG = logging.getLogger(__name__)

HTTP2: Final = "h2"
HTTP1: Final = "http/1.1"


_BYTE_ORDER_MARKS: Final = (b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff")
"""Some editors add these, and OpenSSL does not understand them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsFiles:
    """Paths of PEM files. ``authority`` holds the CA certificates.

    A server needs ``certificate`` (followed by any intermediates) and ``key``; with ``authority`` it requires client
    certificates. A client needs ``authority``, and presents a certificate if it has one.
    """

    certificate: str = ""
    key: str = ""
    authority: str = ""


class Contexts:
    """The SSL context of one listener or channel, rebuilt when its files change."""

    def __init__(self, files: Any, *, server: bool, protocols: Sequence[str] = (HTTP2,)) -> None:
        """``files`` is a `TlsFiles`, or has its fields. Raises `OSError` or `ValueError` when they cannot be used."""
        self._files = TlsFiles(certificate=files.certificate, key=files.key, authority=files.authority)
        self._server = server
        self._protocols = list(protocols)
        self._stamp = self._stat_files()
        self._context = self._make()

    def current(self) -> ssl.SSLContext:
        """Return the context for a new connection, reloading the files if they have changed."""
        try:
            stamp = self._stat_files()
            if stamp != self._stamp:
                self._context = self._make()
                self._stamp = stamp
                _LOG.info("reloaded certificates from %s", self._files.certificate or self._files.authority)
        except (OSError, ValueError) as error:
            _LOG.warning("cannot reload certificates, keeping the previous ones: %s", error)
        return self._context

    def _stat_files(self) -> tuple[tuple[int, int, int], ...]:
        files = self._files
        stats = [Path(path).stat() for path in (files.certificate, files.key, files.authority) if path]
        return tuple((stat.st_mtime_ns, stat.st_size, stat.st_ino) for stat in stats)

    def _make(self) -> ssl.SSLContext:
        files = self._files
        if bool(files.certificate) != bool(files.key):
            raise ValueError("a certificate and its key must be given together")
        if not (files.certificate if self._server else files.authority):
            raise ValueError(f"TLS needs {'a certificate' if self._server else 'a CA certificate (authority)'}")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if self._server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.set_alpn_protocols(self._protocols)
        for path in (files.certificate, files.key, files.authority):
            if path and Path(path).read_bytes().startswith(_BYTE_ORDER_MARKS):
                raise ValueError(f"{path} begins with a byte order mark: save it as plain ASCII, without one")
        if files.certificate:
            try:
                context.load_cert_chain(files.certificate, files.key)
            except ssl.SSLError as error:
                raise ValueError(
                    f"{files.certificate} and {files.key} cannot be used: {describe_error(error)}"
                ) from None
        if files.authority:
            try:
                context.load_verify_locations(files.authority)
            except ssl.SSLError as error:
                raise ValueError(f"{files.authority} cannot be used: {describe_error(error)}") from None
            context.verify_mode = ssl.CERT_REQUIRED
            # Every certificate in the file is a trust anchor, as in Go and grpcio, even an intermediate CA.
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        return context


def describe_error(error: ssl.SSLError) -> str:
    """Return a readable description of a TLS error."""
    if isinstance(error, ssl.SSLCertVerificationError) and error.verify_message:
        return error.verify_message
    return (error.reason or str(error)).replace("_", " ").lower()


def describe_tls_failure(error: BaseException | None) -> str:
    """Explain a failed TLS handshake from the client's side. Return "" if ``error`` is not a TLS error."""
    if not isinstance(error, ssl.SSLError):
        return ""
    reason = error.reason or ""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted here: {describe_error(error)}"
    if "CERTIFICATE_REQUIRED" in reason:
        return "it demands a certificate, and none was given"
    if "ALERT" in reason and ("CERTIFICATE" in reason or "UNKNOWN_CA" in reason or "HANDSHAKE_FAILURE" in reason):
        return "it does not accept this client's certificate"
    if "WRONG_VERSION" in reason or "RECORD_LAYER" in reason:
        return "it does not speak TLS"
    return f"the TLS handshake failed: {describe_error(error)}"


def auth_context(ssl_object: Any) -> dict[str, list[bytes]]:
    """Return the peer certificate's fields, keyed as in grpcio's ``auth_context()``; empty without TLS."""
    if ssl_object is None:
        return {}
    fields: dict[str, list[bytes]] = {"transport_security_type": [b"ssl"]}
    encoded = ssl_object.getpeercert(binary_form=True)
    if not encoded:
        return fields
    fields["x509_pem_cert"] = [ssl.DER_cert_to_PEM_cert(encoded).encode()]
    certificate = ssl_object.getpeercert()
    for part in certificate.get("subject", ()):
        for name, value in part:
            if name == "commonName":
                fields.setdefault("x509_common_name", []).append(value.encode())
    names = [value.encode() for _, value in certificate.get("subjectAltName", ())]
    if names:
        fields["x509_subject_alternative_name"] = names
    return fields
