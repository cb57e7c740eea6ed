"""Records and reports the artifact roots of metadata stores."""

from __future__ import annotations

import asyncio
from typing import Final

from replica.consensus.interface import Reject
from replica.kv.artifact_roots import RootRecord, put_root, read_roots
from replica.kv.machine import StateMachine
from replica.kv.operations import VALUE_BYTES_MAX
from replica.node.engine import Engine
from replica.rpc import RpcError, Status
from replica.wire import typed as wire

from .reconfiguration import leader_hint

CATCH_UP_TIMEOUT_S: Final = 2.0
"""How long a request waits for the revision that its client has seen."""


class ArtifactRoots:
    """Serves the requests of one replica. Methods raise `RpcError`."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    async def get(self, request: wire.GetArtifactRootRequest) -> wire.GetArtifactRootReply:
        """Return a store's record or, if it has none, the configured one."""
        engine = self._engine
        if not await engine.loop.until_timeout(
            lambda: self._machine().revision >= request.at_least, CATCH_UP_TIMEOUT_S
        ):
            raise RpcError(Status.UNAVAILABLE, f"this replica has not applied revision {request.at_least} yet")
        default = engine.config.artifact_root
        configured = default.to_record() if request.prefix == default.prefix else RootRecord()
        record = read_roots(self._machine()).get(request.prefix, configured)
        return wire.GetArtifactRootReply(root=record.root, consoles=record.consoles)

    async def set(self, request: wire.SetArtifactRootRequest) -> wire.SetArtifactRootReply:
        """Record a store's root in the replicated state."""
        engine, record = self._engine, RootRecord(request.root, tuple(request.consoles))
        if problem := record.problem():
            raise RpcError(Status.INVALID_ARGUMENT, f"{problem}; nothing was changed")
        if not engine.leader_term():
            raise RpcError(Status.ABORTED, f"this replica accepts no writes; nothing was changed{leader_hint(engine)}")
        put = put_root(self._machine(), request.prefix, record)
        if len(put.value) > VALUE_BYTES_MAX:
            raise RpcError(Status.INVALID_ARGUMENT, "too many stores have an artifact root; nothing was changed")
        outcomes: asyncio.Queue[bytes | Reject] = asyncio.Queue()
        engine.propose_system([put], outcomes.put_nowait)
        await outcomes.get()
        if read_roots(self._machine()).get(request.prefix) != record:
            message = "the root may not be recorded, because the leader or the record changed meanwhile: try again"
            raise RpcError(Status.ABORTED, message)
        return wire.SetArtifactRootReply(revision=self._machine().revision)

    def _machine(self) -> StateMachine:
        if (machine := self._engine.state.ordered) is None:
            raise RpcError(Status.FAILED_PRECONDITION, "this protocol has no total order, and holds no metadata store")
        return machine
