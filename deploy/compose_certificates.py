"""The service ``certificates`` of compose.tls.yaml: issues the missing certificates, and hands each to its owner.

Each container mounts a volume of its own, which holds its key and the client's, and never another server's. The volume
for applications has only the client's. A replica's certificate must name its id, which after a replacement only its
data directory knows; so that is mounted here, read-only.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from deploy.security.certificates import CertificateAuthority, CertificateError, CertificateFiles
from replica.files.atomic_files import write_atomically
from replica.storage.data_directory import is_formatted, read_identity
from replica.storage.errors import StorageError

REPLICAS: Final = (1, 2, 3)
"""The numbers of the services, which are also the ids of a new or restored cluster."""

LOCAL_HOSTS: Final = ("localhost", "127.0.0.1")

PUBLIC: Final = 0o644
PRIVATE: Final = 0o600
SHARED_WITH_GROUP: Final = 0o640


def distribute(root: Path) -> None:
    """Fill the volumes that are mounted below ``root``. Raises `CertificateError`, `StorageError` or `OSError`."""
    authority = CertificateAuthority(root / "data")
    client = authority.client("client")
    for number in REPLICAS:
        service = f"replica-{number}"
        data = root / "replicas" / service / "replica"
        replica = read_identity(data).replica if is_formatted(data) else number
        own = authority.replica(replica, [service, *LOCAL_HOSTS])
        if service not in (hosts := authority.hosts_of(replica)):  # before a restore, the id was another service's
            own = authority.replica(replica, [service, *hosts], renew=True)
        _fill(root / "servers" / service, {service: own, "client": client}, PRIVATE)
    console = authority.client("console", hosts=["console", *LOCAL_HOSTS])
    _fill(root / "servers" / "console", {"console": console, "client": client}, PRIVATE)
    _fill(root / "servers" / "backup", {"client": client}, PRIVATE)

    # Applications run under any uid, so they read the key through the image's group.
    shared = root / "certs"
    _fill(shared, {"client": client}, SHARED_WITH_GROUP)
    shared.chmod(0o755)
    for stale in (*shared.glob("replica-*.key"), *shared.glob("console.key")):  # from a release that shared them all
        stale.unlink()


def _fill(directory: Path, owners: Mapping[str, CertificateFiles], key_mode: int) -> None:
    for name, files in owners.items():
        _copy(files.authority, directory / "authority.pem", PUBLIC)
        # The certificate comes last, so that a process that reloads on its change finds the matching key.
        _copy(files.key, directory / f"{name}.key", key_mode)
        _copy(files.certificate, directory / f"{name}.pem", PUBLIC)


def _copy(source: Path, target: Path, mode: int) -> None:
    content = source.read_bytes()
    if not target.exists() or target.read_bytes() != content:
        write_atomically(target, content, mode=mode)
    target.chmod(mode)


if __name__ == "__main__":
    try:
        distribute(Path("/"))
    except (CertificateError, StorageError, OSError) as error:
        sys.exit(f"Error: the certificates were not all handed out: {error}")
