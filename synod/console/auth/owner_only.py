"""Restriction of a console to the user who runs it, for the local store, which only that user may read.

Both ends of a loopback connection are sockets of this machine, so the owner's browser and MLflow's client need no
credential. Linux lists the owner of every TCP socket. Elsewhere, a user can list the sockets of their own processes.
"""

from __future__ import annotations

import ipaddress
import os
import struct
import sys
from contextlib import suppress
from typing import Any, Final

from synod.console.web.coalescing import CoalescingProtocol

PLATFORM: Final[str] = sys.platform

LOOKUPS: Final = 3
"""The kernel's table is read in pieces, and may skip a socket while others open and close."""

_BODY: Final = (
    b"This console shows another user's local store, and serves only that user. "
    b"To share it, its owner can start it with --allow-other-users.\n"
)
_REFUSAL: Final = (
    b"HTTP/1.1 403 Forbidden\r\ncontent-type: text/plain\r\nconnection: close\r\n"
    b"content-length: %d\r\n\r\n%b" % (len(_BODY), _BODY)
)


def is_own_connection(client: tuple[Any, ...], server: tuple[Any, ...]) -> bool:
    """Return True if a connection's client is a process of this user, or on Linux of root, who can read the store."""
    if PLATFORM == "linux":
        return find_owner(client, server) in {os.geteuid(), 0}
    import psutil  # Linux does not need it

    wanted = _normalize(client), _normalize(server)
    for pid in reversed(psutil.pids()):  # a client is mostly a recent process
        with suppress(psutil.Error, OSError):
            process = psutil.Process(pid)
            sockets = process.net_connections("tcp") if process.uids().effective == os.geteuid() else []
            ends: list[tuple[Any, Any]] = [(each.laddr, each.raddr) for each in sockets]  # a listener has no remote one
            if any(remote and (_normalize(local), _normalize(remote)) == wanted for local, remote in ends):
                return True
    return False


def _normalize(end: tuple[Any, ...]) -> tuple[object, int]:
    host = ipaddress.ip_address(end[0])
    return getattr(host, "ipv4_mapped", None) or host, end[1]


def find_owner(client: tuple[Any, ...], server: tuple[Any, ...]) -> int | None:
    """Return the user id of a connection's client, or None if no process of this machine holds that socket."""
    hosts = [ipaddress.ip_address(end[0]) for end in (client, server)]
    packed = {"tcp6": [host.packed.rjust(6, b"\xff").rjust(16, b"\0") for host in hosts]}  # as Java's sockets map IPv4
    if hosts[0].version == 4:
        packed = {"tcp": [host.packed for host in hosts], **packed}
    for table, addresses in list(packed.items()) * LOOKUPS:
        wanted = " ".join(map(_format_end, addresses, (client[1], server[1])))
        with suppress(OSError), open(f"/proc/net/{table}", encoding="ascii") as rows:
            for fields in (row.split() for row in rows if f": {wanted} " in row):
                if fields[9] != "0":  # a socket that its process has closed has no inode, and may be listed as root's
                    return int(fields[7])
    return None


def _format_end(address: bytes, port: int) -> str:
    return "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", address)) + f":{port:04X}"


class OwnerOnlyProtocol(CoalescingProtocol):
    """Answers with 403 unless the connection is one of this user."""

    _is_admitted = False

    def data_received(self, data: bytes) -> None:
        if not self._is_admitted:
            client, server = map(self.transport.get_extra_info, ("peername", "sockname"))
            if not (client and server and is_own_connection(client, server)):
                self.transport.write(_REFUSAL)
                self.transport.close()
                return
            self._is_admitted = True
        super().data_received(data)
