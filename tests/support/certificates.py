"""Certificates that `deploy.security.certificates` does not issue: out of date, or of an intermediate CA."""

from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from deploy.security.certificates import CertificateAuthority


def redate(path, first_day, last_day):
    """Sign the certificate in ``path`` again with the CA beside it, valid between these days from now."""
    old, now = x509.load_pem_x509_certificate(path.read_bytes()), datetime.now(UTC)
    builder = (
        x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), old.serial_number)
        .not_valid_before(now + timedelta(days=first_day))
        .not_valid_after(now + timedelta(days=last_day))
    )
    for extension in old.extensions:
        builder = builder.add_extension(extension.value, extension.critical)
    key = serialization.load_pem_private_key(path.with_name("authority.key").read_bytes(), None)
    staged = path.with_suffix(".new")
    staged.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    staged.replace(path)


def intermediate_of(root, directory):
    """Create a CA in ``directory`` that the CA certificate ``root`` has issued, and return the directory."""
    path = CertificateAuthority(directory).directory / "authority.pem"
    old, name = x509.load_pem_x509_certificate(path.read_bytes()), x509.Name.from_rfc4514_string("CN=intermediate")
    validity = old.not_valid_before_utc, old.not_valid_after_utc
    builder = x509.CertificateBuilder(old.issuer, name, old.public_key(), 1, *validity, list(old.extensions))
    key = serialization.load_pem_private_key(root.with_suffix(".key").read_bytes(), None)
    path.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    return directory
