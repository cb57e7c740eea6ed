"""A blocking client of `Admin.Backup`, which can read from several replicas in turn."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterator
from contextlib import suppress
from typing import Final

import msgspec

from replica.client.port import StreamLost
from replica.client.transport.admin import AdminPort
from replica.kv.export import Entry
from replica.rpc import RpcError, Status
from replica.storage.snapshots.backup import BACKUP_VERSION, BackupError, BackupHeader
from replica.wire import typed as wire

STALL_TIMEOUT_S: Final = 300.0
"""Time allowed for one chunk. The first waits for a snapshot that the replica may be writing."""

RECORD_TIMEOUT_S: Final = 10.0

_decode_page = msgspec.msgpack.Decoder(list[Entry]).decode


class StreamDenied(BackupError):
    """The client is not an administrator."""


class BackupStream(msgspec.Struct, frozen=True):
    """A replica's response. The last two fields are those of `BackupChunk`."""

    header: BackupHeader
    pages: Iterator[list[Entry]]
    source: str = ""
    incremental: bool = False


class BackupStreams:
    """The open streams of one backup. Use it on a thread without a running event loop."""

    def __init__(self, port: AdminPort) -> None:
        self._port = port
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._calls: list[AsyncGenerator[bytes, None]] = []

    def close(self) -> None:
        """End the streams."""
        with self._runner:
            for call in self._calls:
                with suppress(RuntimeError):  # it was interrupted, and the runner cancels it
                    self._runner.get_loop().run_until_complete(call.aclose())

    def open(self, endpoint: str, at_least: int, base_source: str = "", base_revision: int = 0) -> BackupStream:
        """Return a replica's header and pages, from revision ``at_least`` or later. Both raise `BackupError`."""
        request = wire.BackupRequest(at_least=at_least, base_source=base_source, base_revision=base_revision)
        chunks = map(wire.BackupChunk.FromString, self._call(endpoint, "Backup", request.SerializeToString()))
        parts = []
        while (first := next(chunks, None)) is not None and first.header:
            parts.append(first)
        header = msgspec.msgpack.decode(b"".join(part.header for part in parts), type=BackupHeader)
        if header.version > BACKUP_VERSION:
            raise BackupError(f"{endpoint}: runs release {header.release}: take the backup with that release")

        def pages() -> Iterator[list[Entry]]:
            if first is not None:
                yield _decode_page(first.entries)
                yield from (_decode_page(chunk.entries) for chunk in chunks)

        return BackupStream(header, pages(), parts[0].source, parts[0].incremental)

    def notify(self, endpoint: str, method: str, request: bytes) -> None:
        """Report on a backup to a replica. If that fails, it keeps the last report."""
        with suppress(BackupError):
            list(self._call(endpoint, method, request, RECORD_TIMEOUT_S))

    def _call(self, endpoint: str, method: str, request: bytes, timeout_s: float = STALL_TIMEOUT_S) -> Iterator[bytes]:
        responses, run = self._port.call_admin(endpoint, method, request), self._runner.get_loop().run_until_complete
        self._calls.append(responses)

        async def receive() -> bytes | None:
            async with asyncio.timeout(timeout_s):
                return await anext(responses, None)

        try:
            while (response := run(receive())) is not None:
                yield response
        except RpcError as error:
            kind = StreamDenied if error.status is Status.PERMISSION_DENIED else BackupError
            raise kind(f"{endpoint}: {error.details()}; no backup was made") from None
        except (StreamLost, TimeoutError) as error:
            raise BackupError(f"{str(error) or f'{endpoint}: timed out'}; no backup was made") from None
