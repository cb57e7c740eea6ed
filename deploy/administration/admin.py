"""Synchronous client of a replica's admin gRPC service. Every function raises `AdminError` on failure."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from deploy.administration.messages import admin_pb2

if TYPE_CHECKING:  # grpcio is slow to import, and commands that work offline never call it
    import grpc

    from replica.wire.v1 import admin_pb2_grpc

R = TypeVar("R")

TIMEOUT_S = 5.0

DECIDE_TIMEOUT_S = 40.0
"""Time allowed for a membership change once the new replica has caught up."""

SWITCH_TIMEOUT_S = 180.0
"""Time allowed for a protocol switch, including the snapshots that the members take before it."""


class Access(msgspec.Struct, frozen=True, kw_only=True):
    """Client credentials. The default is no TLS and no token."""

    authority: str = ""
    """PEM file with the CA certificates that verify the replicas. Empty: no TLS."""
    certificate: str = ""
    key: str = ""
    token: str = ""


OPEN = Access()


class AdminError(Exception):
    """A replica rejected a call or, if ``unreachable`` is set, did not respond.

    ``aborted`` marks a rejection that changed nothing, and that a retry may not meet. ``unauthenticated`` marks a
    rejection of the caller's credential.
    """

    def __init__(
        self, message: str, *, unreachable: bool = False, aborted: bool = False, unauthenticated: bool = False
    ) -> None:
        super().__init__(message)
        self.unreachable = unreachable
        self.aborted = aborted
        self.unauthenticated = unauthenticated


def _channel(address: str, access: Access) -> grpc.Channel:
    import grpc

    options = [("grpc.enable_http_proxy", 0)]
    if not access.authority:
        return grpc.insecure_channel(address, options=options)
    try:
        files = [
            Path(path).read_bytes() if path else None for path in (access.authority, access.key, access.certificate)
        ]
    except OSError as error:
        raise AdminError(f"cannot read a certificate: {error}") from None
    return grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), options=options)


_NO_METHOD: Final = ("Method not found", "there is no method")
"""Error texts for an unknown method, in the first release and in later ones."""


def _call(
    address: str,
    method: Callable[[admin_pb2_grpc.AdminStub], Callable[..., R]],
    request: Any,
    timeout_s: float,
    access: Access,
) -> R:
    import grpc

    from replica.wire.v1 import admin_pb2_grpc

    metadata = (("authorization", f"Bearer {access.token}"),) if access.token else ()
    with _channel(address, access) as channel:
        try:
            return method(admin_pb2_grpc.AdminStub(channel))(request, timeout=timeout_s, metadata=metadata)
        except grpc.RpcError as error:
            code = error.code()
            unreachable = code in {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED}
            text = error.details() or code.name
            if code is grpc.StatusCode.UNIMPLEMENTED and any(unknown in text for unknown in _NO_METHOD):
                text = "it runs an earlier release, which cannot do that: upgrade it first"
            raise AdminError(
                f"replica at {address} {'does not answer' if unreachable else 'refused'}: {text}",
                unreachable=unreachable,
                aborted=code is grpc.StatusCode.ABORTED,
                unauthenticated=code is grpc.StatusCode.UNAUTHENTICATED,
            ) from None


def status(address: str, *, timeout_s: float = TIMEOUT_S, access: Access = OPEN) -> admin_pb2.StatusReply:
    """Return the replica's status."""
    request = admin_pb2.StatusRequest()
    return _call(address, lambda stub: stub.Status, request, timeout_s, access)


def settings(address: str, *, access: Access = OPEN) -> admin_pb2.SettingsReply:
    """Return the replica's settings that a new member should have too."""
    return _call(address, lambda stub: stub.Settings, admin_pb2.SettingsRequest(), TIMEOUT_S, access)


def digest(address: str, at_least: int, *, timeout_s: float = 30.0, access: Access = OPEN) -> admin_pb2.DigestReply:
    """Return the digest of the replica's state once it has applied position ``at_least``."""
    request = admin_pb2.DigestRequest(at_least=at_least, timeout_s=timeout_s)
    return _call(address, lambda stub: stub.Digest, request, timeout_s + TIMEOUT_S, access)


def verify(address: str, *, timeout_s: float = 60.0, access: Access = OPEN) -> admin_pb2.VerifyReply:
    """Make the leader at ``address`` compare the state of all members."""
    request = admin_pb2.VerifyRequest(timeout_s=timeout_s)
    return _call(address, lambda stub: stub.Verify, request, timeout_s + TIMEOUT_S, access)


def take_snapshot(address: str, *, timeout_s: float = 120.0, access: Access = OPEN) -> admin_pb2.TakeSnapshotReply:
    """Take a snapshot and truncate the log."""
    return _call(address, lambda stub: stub.TakeSnapshot, admin_pb2.TakeSnapshotRequest(), timeout_s, access)


def defragment(address: str, *, timeout_s: float = 600.0, access: Access = OPEN) -> admin_pb2.TakeSnapshotReply:
    """Return the replica's unused disk space to the file system."""
    return _call(
        address, lambda stub: stub.TakeSnapshot, admin_pb2.TakeSnapshotRequest(defragment=True), timeout_s, access
    )


def set_retention(address: str, keep_s: float, keep_revisions: int, *, access: Access = OPEN) -> None:
    """Make the leader record the policy of automatic compaction."""
    request = admin_pb2.SetRetentionRequest(keep_s=keep_s, keep_revisions=keep_revisions)
    _call(address, lambda stub: stub.SetRetention, request, DECIDE_TIMEOUT_S, access)


def replace_member(
    address: str,
    request: admin_pb2.ReplaceMemberRequest,
    *,
    timeout_s: float = DECIDE_TIMEOUT_S,
    access: Access = OPEN,
) -> admin_pb2.ReplaceMemberReply:
    """Request a membership change from the leader."""
    return _call(address, lambda stub: stub.ReplaceMember, request, timeout_s, access)


def switch_protocol(
    address: str,
    request: admin_pb2.SwitchProtocolRequest,
    *,
    timeout_s: float = SWITCH_TIMEOUT_S,
    access: Access = OPEN,
) -> admin_pb2.SwitchProtocolReply:
    """Request a protocol switch from the leader. `members.Members.switch_protocol` finds it, and retries."""
    return _call(address, lambda stub: stub.SwitchProtocol, request, timeout_s, access)


def transfer_leadership(address: str, successor: int = 0, *, access: Access = OPEN) -> None:
    """Make the leader step down, in favour of ``successor`` if given."""
    _call(address, lambda stub: stub.Yield, admin_pb2.YieldRequest(successor=successor), TIMEOUT_S, access)


def drain(address: str, *, undo: bool = False, access: Access = OPEN) -> int:
    """Take a replica out of service, or back with ``undo``. Return the leader afterwards; 0 if there is none."""
    request = admin_pb2.DrainRequest(undo=undo)
    reply = _call(address, lambda stub: stub.Drain, request, 2 * TIMEOUT_S, access)
    return reply.leader


def hold_feature_level(
    address: str, *, release: bool = False, access: Access = OPEN
) -> admin_pb2.HoldFeatureLevelReply:
    """Keep the cluster's feature level from rising, or ``release`` it. Any upgraded member does this."""
    request = admin_pb2.HoldFeatureLevelRequest(release=release)
    return _call(address, lambda stub: stub.HoldFeatureLevel, request, 4 * TIMEOUT_S, access)


def inject_faults(address: str, request: admin_pb2.InjectFaultsRequest, *, access: Access = OPEN) -> None:
    """Set faults. Fails if the replica was started without fault injection."""
    _call(address, lambda stub: stub.InjectFaults, request, TIMEOUT_S, access)


def measure_links(
    address: str, samples: int = 10, *, timeout_s: float = 10.0, access: Access = OPEN
) -> dict[int, list[float]]:
    """Measure the round trips to the replica's peers, in milliseconds."""
    request = admin_pb2.MeasureLinksRequest(samples=samples, timeout_s=timeout_s)
    reply = _call(address, lambda stub: stub.MeasureLinks, request, timeout_s + TIMEOUT_S, access)
    return {link.peer: list(link.round_trip_ms) for link in reply.links}


def metrics(address: str, *, timeout_s: float = TIMEOUT_S, access: Access = OPEN) -> str:
    """Return the replica's metrics in the Prometheus text format."""
    reply = _call(address, lambda stub: stub.Metrics, admin_pb2.MetricsRequest(), timeout_s, access)
    return reply.exposition
