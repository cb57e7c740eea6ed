"""The console's startup settings."""

from __future__ import annotations

import ipaddress
from typing import Final

import msgspec

from replica.console.middleware import host_of

LOOPBACK: Final = frozenset({"127.0.0.1", "::1", "localhost"})

PORT: Final = 8400


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The store's endpoints, the listen address, and the allowed host names."""

    endpoints: str
    prefix: str = "md/"
    host: str = "127.0.0.1"
    port: int = PORT
    allowed_hosts: tuple[str, ...] = ()
    """Host names that browsers may use, besides the listen address and loopback."""
    timeout_s: float = 5.0
    """How long a page waits for the store."""
    tls_authority: str = ""
    tls_certificate: str = ""
    tls_key: str = ""
    """TLS towards the replicas, as for `synod.connect`."""

    @property
    def hosts(self) -> frozenset[str]:
        """All host names that the console answers to."""
        # A full URL is accepted in place of a host name.
        return LOOPBACK | {self.host.lower()} | {host_of(each.rpartition("//")[2]) for each in self.allowed_hosts}


def is_loopback(host: str) -> bool:
    """Return True if the address is reachable only from this machine."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
