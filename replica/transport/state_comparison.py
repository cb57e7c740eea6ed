"""The `Peer.Compare` RPC, by which replicas compare their state to detect divergence.

Each call uses its own connection, and its payload is opaque here. Calls are rare and off the critical path: a peer that
does not reply raises `Unanswered`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import grpc

from replica.consensus.interface import ReplicaId
from replica.rpc import RpcError, Status
from replica.wire.typed import PEER, CompareReply, CompareRequest, peer_stub

from .channels import Security, authenticate_peer, open_channel
from .errors import Unanswered
from .faults import LinkFault
from .host import Identity, TransportHost


class ComparisonServer:
    """Serves `Peer.Compare`."""

    def __init__(
        self,
        *,
        identity: Identity,
        host: TransportHost,
        fault_towards: Callable[[ReplicaId], LinkFault],
        mutual: bool = False,
    ) -> None:
        """With ``mutual``, a peer's certificate must name the replica that it claims to be."""
        self._identity = identity
        self._host = host
        self._fault_towards = fault_towards
        self._mutual = mutual

    def handlers(self) -> grpc.GenericRpcHandler:
        """Return the handlers to register with a server."""
        answer: Any = grpc.unary_unary_rpc_method_handler(
            self.answer,
            request_deserializer=CompareRequest.FromString,
            response_serializer=CompareReply.SerializeToString,
        )
        return grpc.method_handlers_generic_handler(PEER, {"Compare": answer})

    async def answer(self, request: CompareRequest, context: Any) -> CompareReply:
        """Authenticate the peer, and pass its request to the host."""
        await authenticate_peer(request, context, self._identity.cluster, mutual=self._mutual)
        if self._fault_towards(request.replica).blocked:
            await context.abort(Status.UNAVAILABLE, "the link is cut")
        try:
            return CompareReply(answer=await self._host.asked(request.replica, request.disk, request.question))
        except Unanswered as refusal:
            await context.abort(Status.FAILED_PRECONDITION, str(refusal))
            raise


async def ask(
    *, identity: Identity, peer: ReplicaId, address: str, question: bytes, security: Security, timeout_s: float
) -> bytes:
    """Send a request to a peer, and return its reply. Raises `Unanswered`."""
    request = CompareRequest(cluster=identity.cluster, replica=identity.replica, disk=identity.disk, question=question)
    try:
        async with asyncio.timeout(timeout_s), open_channel(address, peer, security) as channel:
            reply = await peer_stub(channel).Compare(request)
    except TimeoutError:
        raise Unanswered(f"replica {peer} did not answer within {timeout_s:g} s") from None
    except RpcError as error:
        raise Unanswered(f"replica {peer}: {error.details() or error.status.name}") from None
    return reply.answer


async def ping(*, peer: ReplicaId, address: str, security: Security, timeout_s: float) -> None:
    """Raise `Unanswered` unless a peer's process answers. It refuses the empty request that this sends."""
    try:
        async with asyncio.timeout(timeout_s), open_channel(address, peer, security) as channel:
            await peer_stub(channel).Compare(CompareRequest())
    except TimeoutError:
        raise Unanswered(f"replica {peer} did not answer within {timeout_s:g} s") from None
    except RpcError as error:
        if error.status is Status.UNAVAILABLE:
            raise Unanswered(f"replica {peer}: {error.details()}") from None
