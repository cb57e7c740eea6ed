"""TLS credentials for replicas and clients, and checks of a peer's certified identity.

**Names.** The certificate of replica 3 names ``replica-3.synod``. Both ends of a peer connection require that name of
the replica that claims the id, whatever its address: an address can be hijacked, a name cannot.

**Renewal.** The files are checked on each new connection and reloaded if they changed; open connections are unaffected.
If they are unreadable or half written, the last good ones stay in use and a warning is logged.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from replica.consensus.interface import ReplicaId
from replica.rpc.tls import Contexts

_SUFFIX: Final = ".synod"

CertificateFields = Mapping[str, Sequence[bytes]]
"""A certificate's fields, as in `replica.rpc.Call.auth`."""


class TlsFiles(msgspec.Struct, frozen=True, kw_only=True):
    """Paths of PEM files."""

    certificate: str
    """The certificate, followed by any intermediates."""
    key: str
    authority: str = ""
    """The CA that signs the other side. A listener without one requests no client certificate."""


class Credentials:
    """The TLS files of one listener, also used to connect to other replicas; reloaded when they change."""

    def __init__(self, files: TlsFiles) -> None:
        """Raises `OSError` or `ValueError` when they cannot be used."""
        self.files = files
        Contexts(files, server=True)
        self.client: Final = Contexts(files, server=False) if files.authority else None
        """None without a CA, since peers could not be verified."""

    @property
    def mutual(self) -> bool:
        """Whether the other side must present a certificate."""
        return bool(self.files.authority)


def replica_name(replica: ReplicaId) -> str:
    """Return the name that a replica's certificate must contain."""
    return f"replica-{replica}{_SUFFIX}"


def certified(fields: CertificateFields, replica: ReplicaId) -> bool:
    """Return True if the caller's certificate names that replica."""
    return replica_name(replica).encode() in fields.get("x509_subject_alternative_name", ())


def certified_as(fields: CertificateFields) -> str:
    """Return the names in the caller's certificate, for messages."""
    names = [*fields.get("x509_common_name", ()), *fields.get("x509_subject_alternative_name", ())]
    return ", ".join(dict.fromkeys(name.decode(errors="replace") for name in names)) or "(no name)"


def common_name(fields: CertificateFields) -> str:
    """Return the common name of the caller's certificate; empty without one."""
    names = fields.get("x509_common_name", ())
    return names[0].decode(errors="replace") if names else ""
