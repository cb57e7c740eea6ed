"""The helpers that `test_security` shares with other tests."""

from typing import Any

from deploy.security.certificates import CertificateAuthority, CertificateFiles
from replica.client import AsyncStore, connect_async
from tests.support.nodes import Nodes

HOSTS = ["127.0.0.1", "localhost"]


def listener(name: str, files: CertificateFiles) -> dict[str, str]:
    """Return the TLS settings of one listener."""
    return {
        f"security.{name}.certificate": str(files.certificate),
        f"security.{name}.key": str(files.key),
        f"security.{name}.authority": str(files.authority),
    }


def client_tls(files: CertificateFiles) -> dict[str, str]:
    """Return the options of a client that presents this certificate."""
    return {
        "tls_authority": str(files.authority),
        "tls_certificate": str(files.certificate),
        "tls_key": str(files.key),
    }


async def start(cluster: Nodes, authority: CertificateAuthority, **settings: Any) -> None:
    """Start all replicas of the cluster with mutual TLS everywhere."""
    for replica in cluster.members:
        files = authority.replica(replica, HOSTS)
        await cluster.start(replica, **listener("peer", files), **listener("client", files), **settings)


def client(cluster: Nodes, **options: Any) -> AsyncStore:
    """Return a client of all running replicas."""
    endpoints = ",".join(f"127.0.0.1:{node.client_port}" for node in cluster.running.values())
    return connect_async(endpoints, **{"timeout_s": 20.0, **options})
