"""Reads the names, key identifiers and validity period of X.509 certificates.

`ssl` reveals these only for a certificate that has passed verification, which an expired one does not. Nothing here
decides whether a certificate is trusted.
"""

from __future__ import annotations

import re
import warnings
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from cryptography import x509


class Certificate(NamedTuple):
    """A certificate's DER-encoded names, its validity period in Unix time, and its key identifiers, if any."""

    subject: bytes
    issuer: bytes
    not_before: float
    not_after: float
    key_id: bytes
    issuer_key_id: bytes

    def names_as_issuer(self, other: Certificate) -> bool:
        """Return True if ``other`` has the issuer's name and key identifier. A renewed CA often keeps only its name."""
        same_key = not (self.issuer_key_id and other.key_id) or self.issuer_key_id == other.key_id
        return self.issuer == other.subject and same_key


def parse_certificates(pem: bytes) -> list[Certificate]:
    """Return the certificates of a PEM file, in order. Raises `ValueError` if one is malformed."""
    from cryptography import x509  # a replica without TLS does not load it

    if not re.search(rb"-----BEGIN (X509 )?CERTIFICATE-----", pem):
        return []
    try:
        with warnings.catch_warnings(action="ignore"):  # about what OpenSSL accepts, such as a serial number of 0
            return [_summarize(each) for each in x509.load_pem_x509_certificates(pem)]
    except (x509.InvalidVersion, KeyError, TypeError) as error:
        raise ValueError(f"a certificate is malformed: {error}") from None


def _summarize(certificate: x509.Certificate) -> Certificate:
    from cryptography import x509

    try:
        extensions = [each.value for each in certificate.extensions]
    except (ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        extensions = []  # OpenSSL accepts more of them, and names alone also find an issuer
    key_ids = {type(each): getattr(each, "key_identifier", None) for each in extensions}
    return Certificate(
        certificate.subject.public_bytes(),
        certificate.issuer.public_bytes(),
        certificate.not_valid_before_utc.timestamp(),
        certificate.not_valid_after_utc.timestamp(),
        key_ids.get(x509.SubjectKeyIdentifier) or b"",
        key_ids.get(x509.AuthorityKeyIdentifier) or b"",
    )
