"""A minimal file-based certificate authority (CA) for tests and self-managed clusters.

The directory holds ``authority.pem`` and ``authority.key``, and ``NAME.pem`` and ``NAME.key`` for each certificate
issued. Keys are readable only by their owner.

- A replica certificate names ``replica-N.synod``, which peers verify (`replica.transport.security`), and the hosts that
  clients connect to. It is valid for both server and client authentication, because peers are both.
- A client certificate has the client's name as its common name. It cannot be used to impersonate a replica.
- A server certificate, such as a console's, is a client certificate that also names hosts.

Issuing is idempotent unless a renewal is requested; renewed files are picked up without a restart. This is no
substitute for a managed CA: read access to ``authority.key`` allows impersonating any replica or client.
"""

from __future__ import annotations

import datetime as dt
import ipaddress
import re
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from replica.files.atomic_files import flush_directory, write_atomically
from replica.transport.security import replica_name

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec

AUTHORITY = "authority"
DAYS = 825
"""Default validity of certificates; the CA certificate is valid at least ten times as long."""

NAME_BYTES_MAX = 64
"""Maximum length of a common name (X.520)."""

_HOST = re.compile(r"(\*\.)?[\w-]+(\.[\w-]+)*\.?", re.ASCII)

BACKDATED = dt.timedelta(minutes=5)
"""Certificates are backdated by this much, to tolerate clock skew."""

_DRAFT = "pem.new"


class CertificateError(Exception):
    """The CA cannot be used, or a certificate cannot be issued."""


class CertificateFiles(msgspec.Struct, frozen=True, kw_only=True):
    """Paths of a certificate, its key and the CA certificate."""

    certificate: Path
    key: Path
    authority: Path


class CertificateAuthority:
    """The CA in a directory, created on first use."""

    def __init__(self, directory: Path, *, days: float = DAYS) -> None:
        """Raises `CertificateError` if the directory is unusable."""
        self.directory = directory
        self._days = days
        try:
            directory.mkdir(parents=True, exist_ok=True)
            if not self._path(AUTHORITY, "key").exists():
                if self._path(AUTHORITY, "pem").exists():
                    raise ValueError("authority.key is missing, and a new CA would invalidate every certificate")
                self._create()
            if not self._path(AUTHORITY, "pem").exists() and self._path(AUTHORITY, _DRAFT).exists():
                self._path(AUTHORITY, _DRAFT).rename(self._path(AUTHORITY, "pem"))
                flush_directory(directory)
            self._key, self._certificate = self._load()
        except (OSError, ValueError) as error:
            raise CertificateError(f"{directory}: the certificate authority cannot be used: {error}") from None

    def replica(self, replica: int, hosts: Sequence[str], *, renew: bool = False) -> CertificateFiles:
        """Issue the certificate of a replica that clients reach at ``hosts`` (names or addresses)."""
        name = f"replica-{replica}"
        return self._issue(name, [replica_name(replica), *hosts], server=True, renew=renew)

    def issued(self) -> tuple[list[int], list[str]]:
        """Return the replicas and the clients that have a certificate and a key in the directory."""
        names = sorted(path.stem for path in self.directory.glob("*.pem") if path.with_suffix(".key").exists())
        own = [name for name in names if name != AUTHORITY and self._read(name).issuer == self._certificate.subject]
        replicas = [int(match[1]) for name in own if (match := re.fullmatch(r"replica-(\d+)", name))]
        return replicas, [name for name in own if not name.startswith("replica-")]

    def alternative_names(self, name: str) -> list[str]:
        """Return the hosts and other names in a certificate; none if it does not exist. Raises `CertificateError`."""
        from cryptography import x509

        if not self._path(name, "pem").exists():
            return []
        values = (extension.value for extension in self._read(name).extensions)
        return [str(each.value) for value in values if isinstance(value, x509.SubjectAlternativeName) for each in value]

    def hosts_of(self, replica: int) -> list[str]:
        """Return the hosts in a replica's certificate; none if it has no certificate. Raises `CertificateError`."""
        return [name for name in self.alternative_names(f"replica-{replica}") if name != replica_name(replica)]

    def client(self, name: str, *, renew: bool = False, hosts: Sequence[str] = ()) -> CertificateFiles:
        """Issue a client certificate; with ``hosts``, which a renewal keeps, a server's. Raises `CertificateError`."""
        if not name or not all(each.isalnum() or each in "-_." for each in name) or name.startswith("."):
            raise CertificateError(f"{name!r} is not a valid client name: use letters, digits, '-', '_' and '.'")
        if len(name.encode()) > NAME_BYTES_MAX:
            raise CertificateError(f"{name!r} is too long for a certificate: at most {NAME_BYTES_MAX} bytes")
        if name == AUTHORITY or name.startswith("replica-"):
            raise CertificateError(f"{name!r} is reserved for the CA or a replica")
        if any(re.fullmatch(r"replica-\d+\.synod", host) for host in hosts):
            raise CertificateError(f"{name!r} cannot have a replica's name among its hosts")
        hosts = [*(self.alternative_names(name) if renew else ()), *hosts]
        return self._issue(name, hosts, server=bool(hosts), renew=renew)

    # -------------------------------------------------------------------------------------------------------- internal

    def _path(self, name: str, kind: str) -> Path:
        return self.directory / f"{name}.{kind}"

    def _read(self, name: str) -> x509.Certificate:
        from cryptography import x509

        path = self._path(name, "pem")
        try:
            return x509.load_pem_x509_certificate(path.read_bytes())
        except (OSError, ValueError) as error:
            raise CertificateError(f"{path}: cannot be read ({error}): remove it, and issue it again") from None

    def _create(self) -> None:
        from cryptography import x509
        from cryptography.hazmat.primitives.serialization import Encoding

        key = _new_key()
        name = _name("Synod authority")
        builder = (
            _builder(name, name, key, 10 * max(self._days, DAYS))
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_key_usage(signs=True), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        )
        # A key without a certificate may be a CA that has lost it, and is never replaced. So the certificate comes
        # first, as a draft from which a repeat can finish.
        certificate = _sign(builder, key).public_bytes(Encoding.PEM)
        write_atomically(self._path(AUTHORITY, _DRAFT), certificate, mode=0o644)
        self._save_key(AUTHORITY, key)

    def _load(self) -> tuple[ec.EllipticCurvePrivateKey, x509.Certificate]:
        from cryptography import x509
        from cryptography.hazmat.primitives.asymmetric import ec
        from cryptography.hazmat.primitives.serialization import load_pem_private_key

        key = load_pem_private_key(self._path(AUTHORITY, "key").read_bytes(), None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError("its key is not an elliptic-curve key")
        return key, x509.load_pem_x509_certificate(self._path(AUTHORITY, "pem").read_bytes())

    def _issue(self, name: str, names: Sequence[str], *, server: bool, renew: bool) -> CertificateFiles:
        from cryptography import x509
        from cryptography.x509.oid import ExtendedKeyUsageOID

        files = CertificateFiles(
            certificate=self._path(name, "pem"), key=self._path(name, "key"), authority=self._path(AUTHORITY, "pem")
        )
        if files.certificate.exists() and files.key.exists() and not renew:
            return files
        key = _new_key()
        uses = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if server else [])]
        builder = (
            _builder(_name(name), self._certificate.subject, key, self._days)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage(signs=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
        )
        if names:
            builder = builder.add_extension(
                x509.SubjectAlternativeName([_alternative_name(each) for each in dict.fromkeys(names)]), critical=False
            )
        try:
            self._save(name, _sign(builder, self._key), key)
        except OSError as error:
            raise CertificateError(f"{self.directory}: the certificate of {name} cannot be written: {error}") from None
        return files

    def _save(self, name: str, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> None:
        from cryptography.hazmat.primitives.serialization import Encoding

        # Write the certificate last, so that a process that reloads on its change finds the matching key.
        self._save_key(name, key)
        write_atomically(self._path(name, "pem"), certificate.public_bytes(Encoding.PEM), mode=0o644)

    def _save_key(self, name: str, key: ec.EllipticCurvePrivateKey) -> None:
        from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

        secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        write_atomically(self._path(name, "key"), secret, mode=0o600)


def _new_key() -> ec.EllipticCurvePrivateKey:
    from cryptography.hazmat.primitives.asymmetric import ec

    return ec.generate_private_key(ec.SECP256R1())


def _name(common: str) -> x509.Name:
    from cryptography import x509
    from cryptography.x509.oid import NameOID

    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common)])


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, days: float
) -> x509.CertificateBuilder:
    from cryptography import x509

    now = dt.datetime.now(dt.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATED)
        .not_valid_after(now + dt.timedelta(days=days))
    )


def _key_usage(*, signs: bool) -> Any:
    from cryptography import x509

    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs,
        crl_sign=signs,
        encipher_only=False,
        decipher_only=False,
    )


def _sign(builder: x509.CertificateBuilder, key: ec.EllipticCurvePrivateKey) -> x509.Certificate:
    from cryptography.hazmat.primitives import hashes

    return builder.sign(key, hashes.SHA256())


def _alternative_name(name: str) -> x509.GeneralName:
    from cryptography import x509

    try:
        return x509.IPAddress(ipaddress.ip_address(name.strip("[]")))
    except ValueError:
        return x509.DNSName(_ascii_host(name))


def canonical_host(name: str) -> str:
    """Return a host as a certificate spells it. Raises `CertificateError`."""
    return str(_alternative_name(name).value)


def _ascii_host(name: str) -> str:
    """Return the IDNA encoding of a host name. Raises `CertificateError`."""
    try:
        host = name.encode("idna").decode("ascii")
    except UnicodeError:
        host = ""
    if not _HOST.fullmatch(host):
        raise CertificateError(f"{name!r} is not a valid host: give one name or address per --host, without a port")
    return host
