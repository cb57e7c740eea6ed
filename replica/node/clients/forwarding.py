"""Forwards the stream of a client that cannot reach the leader, as behind NAT, to the leader's peer listener.

The follower passes frames on in both directions and keeps no state. The session lives at the leader, so the guarantees
are those of a direct stream, and losing either hop is an ordinary loss of the stream.

The follower authenticates the client, and passes on the digest of its token or its user, never a secret. The leader
enforces their rights. This needs its own method, because a peer's ``Attach`` is trusted.

While replicas serve only their own machines, a follower forwards unasked, so that `synod auth enable` works at any.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from replica.consensus.interface import ReplicaId
from replica.kv.auth.records import Principal, Proof
from replica.kv.auth.state import decode_principal
from replica.node.listeners import ListenerAddresses
from replica.rpc import Call, Channel, Metadata, Status
from replica.text.addresses import is_loopback
from replica.transport.bounds import FRAME_BYTES_MAX
from replica.wire import typed as wire

from .access import Credentials, Grant
from .backend import Backend

ATTACH_FORWARDED: Final = wire.method_path(wire.SESSION, "AttachForwarded")

DIGEST_FIELD: Final = "synod-token-digest"
USER_FIELD: Final = "synod-user-principal"
"""Metadata of a forwarded stream: the digest of its client's token, or else its principal in hexadecimal."""

AUTH_ENABLED_FIELD: Final = "synod-auth-enabled"
"""Metadata of a forwarded stream: 1 or 0, the follower's `AccessControl.enabled`."""

REMOTE_FIELD: Final = "synod-remote"
"""Metadata of a forwarded stream: 1 or 0, the follower's `AccessControl.is_remote` for the client."""

RESPONSE_BYTES_MAX: Final = 16 << 20
"""The largest frame that clients accept."""


class Peers(Protocol):
    """The part of the peer transport that calls the services of other replicas."""

    def reaches(self, peer: ReplicaId, /) -> bool:
        """Return True if the peer is reachable."""

    def channel(self, peer: ReplicaId, /, *, message_bytes_max: int) -> Channel:
        """Open a channel to the peer's listener."""

    def introduction(self) -> Metadata:
        """Return the call metadata that identifies this replica to a peer."""


def forwarded_credentials(call: Call) -> Credentials:
    """Return the client that a member has named in the metadata of a forwarded stream."""
    metadata = dict(call.metadata)
    digest, user = str(metadata.get(DIGEST_FIELD, "")), str(metadata.get(USER_FIELD, ""))
    principal = Principal(Proof.TOKEN, digest) if digest else decode_principal(bytes.fromhex(user))
    enabled = {"1": True, "0": False}.get(str(metadata.get(AUTH_ENABLED_FIELD)))
    remote = metadata.get(REMOTE_FIELD) == "1"
    return Credentials(
        "", "", call.peer, forwarded=True, principal=principal, forwarder_auth_enabled=enabled, remote=remote
    )


def _name_client(grant: Grant | None) -> tuple[str, str]:
    if grant is None:
        return DIGEST_FIELD, ""
    return (DIGEST_FIELD, grant.digest) if grant.digest else (USER_FIELD, grant.principal.hex())


class Forwarder:
    """Decides which client streams to forward."""

    def __init__(self, backend: Backend, peers: Peers, awaits_failover: Callable[[], bool]) -> None:
        self._awaits_failover = awaits_failover
        self._backend = backend
        self._peers = peers

    def may_forward(self, hello: wire.Hello) -> bool:
        """Return False if this client is certainly not forwarded."""
        return bool(hello.unreachable) or self._backend.access.own_machine_only

    def open(
        self,
        call: Call,
        hello: wire.Hello,
        grant: Grant | None,
        on_end: Callable[[], None],
        addresses: ListenerAddresses | None = None,
    ) -> ForwardedStream | None:
        """Start forwarding ``call`` if another replica leads at an address that the client cannot use."""
        if self._awaits_failover():
            return None  # the handshake is held, and then names the new leader
        leader, address = self._backend.leader()
        advertised = address if addresses is None else addresses.of(leader, address)
        access = self._backend.access
        is_unreachable = bool(hello.unreachable) and hello.unreachable in {address, advertised}
        would_be_refused = access.own_machine_only and not is_loopback(advertised)
        if not (is_unreachable or would_be_refused) or not self._peers.reaches(leader):
            return None
        identity = (
            _name_client(grant),
            (AUTH_ENABLED_FIELD, "1" if access.enabled else "0"),
            (REMOTE_FIELD, "1" if access.is_remote(call.peer, call.local) else "0"),
        )
        stream = ForwardedStream(call, self._peers, leader, identity, on_end)
        stream.addresses = addresses
        self._backend.spawn(stream.close_channel_at_end())
        return stream


class ForwardedStream:
    """The call to the leader on behalf of one client's call. Backpressure on either pauses the other."""

    def __init__(
        self, client: Call, peers: Peers, leader: ReplicaId, identity: Metadata, on_end: Callable[[], None]
    ) -> None:
        self.addresses: ListenerAddresses | None = None
        """What the client's listener advertises in place of the main addresses, which the leader sends."""
        self._client = client
        self._peers = peers
        self._leader = leader
        self._on_end = on_end
        self._welcomed = False
        self._closed = asyncio.Event()
        self._channel = peers.channel(leader, message_bytes_max=RESPONSE_BYTES_MAX)
        metadata = (*peers.introduction(), *identity)
        self.call = self._channel.open(ATTACH_FORWARDED, self, metadata=metadata)

    async def close_channel_at_end(self) -> None:
        """Close the connection to the leader after `close`, or when the replica stops."""
        async with self._channel:
            await self._closed.wait()

    def close(self) -> None:
        """End the call to the leader."""
        self.call.cancel()
        self._closed.set()

    def send(self, data: bytes) -> None:
        """Pass a client's frame to the leader."""
        if not self._peers.reaches(self._leader):
            self.ended(Status.UNAVAILABLE, "it is no longer reachable", ())
            return
        self.call.push(data)
        if self.call.unsent:
            self._client.pause()

    def report_arrival(self) -> None:
        """Send the client a keep-alive while its frame arrives, of which the leader sees nothing until it is whole.

        If the leader is silent, the client's send window fills, and the keep-alives end with its upload.
        """
        if self._welcomed and self._peers.reaches(self._leader) and not (self._client.unsent or self._client.done):
            self._client.push(wire.ServerFrame().SerializeToString())

    # Callbacks of the call to the leader

    def message(self, data: bytes, /) -> None:
        if not self._welcomed and (frame := wire.ServerFrame.FromString(data)).HasField("welcome"):
            self._welcomed = True
            limits = frame.welcome.limits
            limits.frame_bytes_max = min(limits.frame_bytes_max, FRAME_BYTES_MAX)  # the peer listener's limit
            data = frame.SerializeToString()
        if self.addresses is not None and self.addresses.rewrite_frame(frame := wire.ServerFrame.FromString(data)):
            data = frame.SerializeToString()
        self._client.push(data)
        if self._client.unsent:
            self.call.pause()

    def half_closed(self) -> None: ...

    def writable(self) -> None:
        self._client.resume()

    def ended(self, status: Status, details: str, _trailers: Metadata, /) -> None:
        if status is Status.OK:
            self._client.end()
        else:  # any status is about this replica's call, so the client may retry
            self._client.end(Status.UNAVAILABLE, f"forwarding to replica {self._leader}, the leader, failed: {details}")
        self._on_end()
