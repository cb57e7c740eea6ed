"""Background process behind ``local:`` URLs: a single replica on loopback that exits when it is idle.

`synod.metadata.tracking.local` starts it in the store's directory and hands it the lock and the owner record.
The data directory is that of an embedded store, so ``file:DIRECTORY/data`` opens it too while no replica runs.
"""

from __future__ import annotations

import asyncio
import errno
import os
import secrets
import signal
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from replica.files.atomic_files import write_atomically
from replica.node.clients.access import hash_token
from replica.node.config import (
    Listen,
    LogConfig,
    MemberConfig,
    NodeConfig,
    ProtocolConfig,
    SecurityConfig,
)
from replica.node.embedded import CLUSTER
from replica.node.errors import NodeFailure
from replica.node.replica import Replica
from replica.node.telemetry.logs import configure_standard_logging, make_logger
from replica.ownership.directory_lock import OWNER_FILE, disown
from replica.ownership.process import ProcessRecord, current_kernel
from replica.storage.data_directory import resolve_cluster

IDLE_S: Final = 60.0
"""The default of ``SYNOD_LOCAL_IDLE_S``."""

POLL_S: Final = 0.25


async def serve(directory: Path, idle_s: float) -> None:
    """Serve until idle, signalled, or the directory is deleted. Raises `NodeFailure`."""
    # Other users of the machine can reach a loopback port, but not read this token.
    token = secrets.token_urlsafe(32)
    tokens, address = directory / "tokens.toml", directory / "address.json"
    tokens.write_text(f'[[tokens]]\nname = "local"\nsha256 = "{hash_token(token)}"\nrole = "admin"\n')
    config = NodeConfig(
        cluster=resolve_cluster(directory / "data", CLUSTER),
        replica=1,
        data=str(directory / "data"),
        members=(MemberConfig(replica=1, peer="embedded:1"),),
        listen=Listen(peer="127.0.0.1:0", client="127.0.0.1:0"),
        protocol=ProtocolConfig(name="null"),
        security=SecurityConfig(tokens=str(tokens)),
        log=LogConfig(level="warning"),
        bootstrap=True,
    )
    configure_standard_logging(config.log)
    logger = make_logger(config.log, cluster=config.cluster, replica=config.replica)
    # Opening raises the store to the last release's level. It stays there, since that release may share it.
    replica = Replica(config, logger, finalize_upgrades=False)
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    await replica.start()
    process = {"host": socket.gethostname(), "pid": os.getpid(), "kernel": current_kernel()}
    published = msgspec.json.encode({"address": f"127.0.0.1:{replica.client_port}", "token": token, **process})
    try:
        write_atomically(address, published, mode=0o600, durable=False)
        used_at = time.monotonic()
        while not stop.is_set() and not replica.failed.done() and _holds(address, published):
            if replica.engine.sessions.attached:
                used_at = time.monotonic()
            elif time.monotonic() - used_at > idle_s:
                break
            with suppress(TimeoutError):
                await asyncio.wait_for(stop.wait(), POLL_S)
    finally:
        if _holds(address, published):
            address.unlink(missing_ok=True)
        await replica.stop()
    if replica.failed.done():
        raise replica.failed.result()


def _holds(path: Path, content: bytes) -> bool:
    """Return False once the file was deleted, or replaced after a takeover."""
    try:
        return path.read_bytes() == content
    except OSError as error:
        return error.errno not in {errno.ENOENT, errno.ESTALE, errno.ENOTCONN}


def main() -> int:
    """Run in the store's directory; the inherited lock is held until the process ends."""
    os.umask(0o077)
    try:
        asyncio.run(serve(Path.cwd(), float(os.environ.get("SYNOD_LOCAL_IDLE_S") or IDLE_S)))
    except NodeFailure as failure:
        sys.stderr.write(f"{failure}\n")
        return failure.exit_status
    finally:
        owner = ProcessRecord.read(Path(OWNER_FILE))
        if owner is not None and (owner.pid, owner.kernel) == (os.getpid(), current_kernel()):
            disown(Path(), owner)
    return 0


if __name__ == "__main__":
    sys.exit(main())
