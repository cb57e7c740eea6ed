"""Client TLS: option validation, loopback detection and diagnosis of failed handshakes."""

from __future__ import annotations

import asyncio
import logging
import os
import ssl
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from replica.client.errors import InvalidArgument
from replica.client.transport.interface import PortOptions
from replica.rpc import TlsFiles
from replica.rpc.tls import Contexts
from replica.text.addresses import host_of, split_address

logger = logging.getLogger("replica.client")

OTHERS_MAY_READ: Final = 0o077

PROBE_TIMEOUT_S: Final = 2.0
"""Timeout of the diagnostic handshake."""


def check_options(options: PortOptions) -> TlsFiles | None:
    """Return the TLS files, or None for plain text. Raises `InvalidArgument` if they are inconsistent or unusable."""
    if bool(options.tls_certificate) != bool(options.tls_key):
        raise InvalidArgument("options: tls_certificate and tls_key must be given together")
    if not options.tls_authority:
        if options.tls_certificate:
            raise InvalidArgument("options: tls_authority is required with tls_certificate")
        return None
    files = TlsFiles(certificate=options.tls_certificate, key=options.tls_key, authority=options.tls_authority)
    try:
        Contexts(files, server=False)
    except (OSError, ValueError) as error:
        raise InvalidArgument(f"cannot use a TLS file: {error}") from None
    if options.tls_key and os.name == "posix" and _is_exposed(Path(options.tls_key)):
        logger.warning("others on this machine may read the key in %s: chmod 600", options.tls_key)
    return files


def _is_exposed(key: Path) -> bool:
    """Return True if others may read a key. Its group does not count if that is how this user was given the key."""
    found = key.stat()
    return bool(found.st_mode & (OTHERS_MAY_READ if found.st_uid == os.geteuid() else stat.S_IRWXO))


async def explain(endpoint: str, files: TlsFiles | None, peer: str = "") -> str:
    """Diagnose why a replica closed the connection without responding; return an empty string if unknown.

    A replica gives an untrusted client no reason, so this connects again and observes the handshake. ``peer`` is
    the address that closed the connection, as in `replica.rpc.Call.peer`; the endpoint's name may have others.
    """
    try:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if files is None else Contexts(files, server=False).current()
    except (OSError, ValueError):
        return ""  # the files are being replaced
    if files is None:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    name, port = split_address(endpoint)
    host = host_of(peer.partition(":")[2]) or name
    try:
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, port, ssl=context, server_hostname=name)
            try:
                if files is None:
                    return "it speaks TLS, and the client was given no tls_authority"
                # In TLS 1.3 the client certificate is verified after the client considers the handshake complete.
                if await reader.read(1):
                    return ""
            finally:
                writer.transport.abort()
                with suppress(OSError):
                    await writer.wait_closed()
    except (OSError, TimeoutError) as error:
        if files is None or not isinstance(error, ConnectionResetError | ssl.SSLError):
            return ""
    if files.certificate:
        return "the replica does not accept this client's certificate"
    return "the replica requires a client certificate, and none was given"
