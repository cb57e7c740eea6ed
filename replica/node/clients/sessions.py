"""Client session handling: the handshake, dispatch of incoming frames, and the lifecycle of client streams.

A `ClientStream` belongs to one client and has at most one session. `SessionService` serves it over gRPC, and
`replica.node.embedded` in-process. Both pass incoming frames to `Sessions.receive` and take outgoing ones from the
stream.

Guarantees to clients:

- The first frame is the handshake. ``session`` 0 with a ``nonce`` opens a session through the log, and the reply
  (`Welcome`) carries its id. ``session`` 0 without a nonce attaches without a session, for reads only. A session id in
  the handshake must not be another client's. If it is unknown, its batches fail.
- A failed handshake ends the stream with a `Rejection`, which names the leader where that helps.
- The stream of a client that cannot reach the leader is forwarded to it (`replica.node.clients.forwarding`).
- A client belongs to the cluster that it names or whose session it holds. A client from before a restore from backup or
  a forced recovery is rejected with ``WRONG_CLUSTER``.
- While storage is nearly full, writes are rejected with ``STORAGE_FULL``. Opening a session, and batches of only
  deletes, compactions and reads, pass up to a second threshold (`replica.storage.disk.space`).
- Every write of a batch is answered, in a batch result (`RunResult`) or by a `Rejection`. A rejection by the replica
  itself is definite: the batch was never proposed.
- A write, identified by its sequence number, is executed exactly once. It may be answered more than once, because
  replicas forward again what seems lost; clients use the first response.
- Every replica that applies a command sends the results to the session's stream there, if it has one. A second stream
  for the same session replaces the first, which is closed.
- A read is answered by one `ReadResult` or one `Rejection`.
- Watch updates (``WatchNews``) report a watch's start, its events (`replica.node.clients.watches`), and its end unless
  the client or the stream ended it. A watch needs no session, and any replica can serve it.

Nothing here awaits a command. Frames are parsed and queued synchronously, and all output of one main loop iteration for
a client is sent in one frame.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from replica.client.transport.reconnect import nearer_endpoint
from replica.kv import batches
from replica.kv import operations as kv
from replica.kv.outcomes import Outcome
from replica.last_release import describe_outdated_client
from replica.node.availability import Condition
from replica.node.config import Limits
from replica.node.telemetry.metrics import NodeMetrics
from replica.rpc import Call
from replica.wire import typed as wire

from .access import Credentials
from .backend import Backend
from .callers import Callers, name_caller
from .epoch_pause import EpochPause
from .reads import Reads
from .request_log import RequestLog, StreamRequests
from .session_opener import SessionOpener
from .stream import ClientStream
from .stream_access import StreamAccess, verify_session_owner
from .watches import Watches
from .writes import Writes

__all__ = ["Sessions"]

BACKLOG_BYTES: Final = 8 << 20
"""With this much in flight, a client may wait long for its turn at a replica that is making progress."""

RESPONSE_FRAME_BYTES_MAX: Final = 8 << 20
"""Limit on the responses in one frame, whatever ``limits.frame_bytes_max`` is. Clients accept 16 MiB, and the last
response may exceed this limit.
"""

_DENIALS: Final = frozenset({kv.Failure.UNAUTHENTICATED, kv.Failure.PERMISSION_DENIED})


class Sessions:
    """The client streams of a replica. Not thread-safe."""

    writes_type = Writes
    reads_type = Reads

    def __init__(
        self,
        backend: Backend,
        *,
        cluster: str,
        limits: Limits,
        batch_max: int,
        metrics: NodeMetrics,
        watches: Watches,
        read_mode: str = "auto",
        callers: Callers | None = None,
        pause: EpochPause | None = None,
        requests: RequestLog | None = None,
    ) -> None:
        """Without ``callers``, clients have no limits of their own. ``pause`` holds handshakes."""
        self._pause = pause
        self._requests = requests
        self._backend = backend
        self._watches = watches
        self.callers = callers
        self._access = StreamAccess(backend, watches)
        self._cluster = cluster
        self._limits = limits
        self._metrics = metrics
        self._streams: set[ClientStream] = set()
        self.by_session: dict[int, ClientStream] = {}
        """The streams that have a session. Read-only outside this class."""
        self._touched: set[ClientStream] = set()
        self._completed_at_report = 0
        self._opener = SessionOpener(backend, cluster, self._bind)
        self.writes = self.writes_type(
            backend, limits, metrics, self.by_session, self._touched, batch_max=batch_max, callers=callers
        )
        self.reads = self.reads_type(backend, limits, metrics, self._touched, default_mode=read_mode)

    # ------------------------------------------------------------------------------------------------- stream lifecycle

    @property
    def attached(self) -> int:
        """The number of streams."""
        return len(self._streams)

    def credentials_of(self, call: Call) -> Credentials:
        """Return what the client of a call to the client listener has presented."""
        remote = self._backend.access.is_remote(call.peer, call.local)
        return Credentials.of_call(call.metadata, call.auth, call.peer, remote=remote)

    def attach(
        self, client: Credentials | None = None, *, on_wake: Callable[[], None] | None = None, gateway: bool = False
    ) -> ClientStream:
        """Create a stream. Without a ``client`` it is trusted; with one, its first frame must go through `defer`."""
        stream = ClientStream(
            min(self._limits.frame_bytes_max, RESPONSE_FRAME_BYTES_MAX), on_wake, self._watches.updates_taken
        )
        stream.credentials, stream.gateway = client, gateway
        if client is None:
            self._access.identify(stream)
        elif self._requests is not None:
            stream.requests = StreamRequests(self._requests, client.peer)
        self._streams.add(stream)
        return stream

    def defer(self, stream: ClientStream, frame: wire.ClientFrame, resume: Callable[[], None]) -> bool:
        """Authenticate a new stream, or check a frame's watches. Return True if the frame must wait for ``resume``."""
        new = not stream.handshake_done
        known = not new or self._access.identify(stream)
        grant = stream.grant
        # The leader may have granted a right that this replica has yet to apply.
        covered = grant is None or all(grant.rights.readable.covers(watch.first, watch.last) for watch in frame.watches)
        if stream.ended or (known and covered):
            return False

        async def prepare() -> None:
            if frame.watches:
                await self._backend.access.try_catch_up()
            if new:
                await self._access.authenticate(stream)
            resume()

        self._backend.spawn(prepare())
        return True

    def count_caller(self, stream: ClientStream, call: Call) -> None:
        """Count an authenticated stream towards its client's limits, once."""
        if self.callers is not None and stream.credentials and not (stream.caller or stream.refusal or stream.ended):
            stream.caller = self.callers.enter(call.auth, call.peer, stream.grant)
            if stream.requests is not None:
                stream.requests.caller = stream.caller.name

    def detach(self, stream: ClientStream) -> None:
        """Release a stream that has ended. Its in-flight commands may still take effect."""
        stream.ended = True
        self._streams.discard(stream)
        self._touched.discard(stream)
        if self.by_session.get(stream.session) is stream:
            del self.by_session[stream.session]
        self.writes.forget(stream)
        if stream.requests is not None:
            stream.requests.close()
        stream.drop_answers()
        self._watches.detach(stream)
        if self.callers is not None and stream.caller is not None:
            self.callers.leave(stream.caller)
            stream.caller = None
        stream.wake()

    def close_unauthorized(self) -> None:
        """Refresh all grants, and end the streams and watches that are no longer authorized."""
        self._access.refresh_all(list(self._streams))

    def audit(self, outcome: Outcome, *, local: bool) -> bool:
        """Log a command's audited operations if its client is ``local``. Return True if rights have changed."""
        access, changed = self._backend.access, False
        for principal, operation, result in outcome.audited or ():
            if isinstance(operation, kv.Compact) and not (isinstance(result, kv.Failed) and result.code in _DENIALS):
                self._audit_compaction(outcome.session, operation, result)
                continue
            changed = changed or not (
                isinstance(result, kv.Failed) or isinstance(operation, kv.LoginOperation | kv.QuotaOperationBase)
            )
            if local:
                by, names = access.describe(principal)
                access.audit_log.record_applied(by, operation, result, **names)
        return changed

    def _audit_compaction(self, session: int, operation: kv.Compact, result: kv.AnyResult) -> None:
        """Log a compaction by a local client. A gateway logs its clients' calls, and retention is no client's."""
        stream = self.by_session.get(session)
        if stream is None or (client := stream.credentials) is None:
            return
        grant, outcome = stream.grant, f"refused: {result.message}" if isinstance(result, kv.Failed) else "done"
        by = stream.caller.name if stream.caller and grant is None else name_caller({}, client.peer, grant)
        names = {} if grant is None else grant.names
        self._backend.access.audit_log.record_call(by, "Compact", {"revision": operation.revision}, outcome, **names)

    def report_progress(self, now: float, *, applying: bool) -> None:
        """Send a keep-alive to clients that wait for a sliced read or, with ``applying``, for any request.

        Also close streams that have left large responses unread for ``limits.read_timeout_s``.
        """
        # A client that left a busy replica for its silence would have its writes ordered again by another.
        shedder = self.writes.shedder
        backlogged = shedder.active or self.writes.in_flight_bytes >= BACKLOG_BYTES
        applying = applying or (backlogged and shedder.completed > self._completed_at_report)
        self._completed_at_report = shedder.completed
        for stream in list(self._streams):
            if stream.blocks_reads and not stream.ended:
                stream.stalled_since = stream.stalled_since or now
                if now - stream.stalled_since >= self._limits.read_timeout_s:
                    self._close_slow(stream, f"large responses unread for {self._limits.read_timeout_s:g} s")
            if stream.sliced_reads or (applying and (stream.reads or stream.in_flight)):
                stream.put_progress()
                stream.wake()

    def send_endpoints(self, endpoints: Sequence[wire.Endpoint], read_modes: Sequence[str] = ()) -> None:
        """Send the current members to all clients, which need them to fail over, and the protocol's read modes."""
        held = () if self._pause is None else self._pause.held  # their welcome will have both
        for stream in list(self._streams):  # sending may end a stream
            if stream.handshake_done and not stream.ended and stream not in held:
                stream.put_endpoints(endpoints, read_modes)
                stream.wake()

    def close_all(self, code: wire.Code, message: str) -> None:
        """End all streams with an error."""
        for stream in list(self._streams):
            stream.close(code, message)

    def flush(self) -> None:
        """Send the output of this iteration, and close streams that are too far behind."""
        if self.writes.shedder.active:
            self.writes.advance_window()
        touched = list(self._touched)
        self._touched.clear()
        for stream in touched:
            if stream.outgoing_bytes > self._limits.session_outgoing_bytes_max and not stream.ended:
                self._close_slow(stream, f"more than {self._limits.session_outgoing_bytes_max} bytes unread")
            stream.wake()

    # ----------------------------------------------------------------------------------------------- incoming

    def receive(self, stream: ClientStream, frame: wire.ClientFrame) -> None:
        """Handle a frame from a client."""
        if self._pause is not None and self._pause.held:
            self._pause.release(stream)  # this client does not wait for the welcome
        if stream.ended:
            return
        if not stream.handshake_done:
            if not self._handshake(stream, frame):
                return
        elif frame.HasField("hello"):
            stream.close(wire.Code.INVALID, "a stream may send only one hello")
            return
        elif stream.grant is not None and stream.grant.expires_at and (refusal := self._access.refresh(stream)):
            self._deny(stream, frame, *refusal)
            return
        if frame.ping:
            stream.put_pong(self.reads.make_pong())
            stream.wake()
        if frame.runs:
            self.writes.receive(stream, frame.runs)
        if frame.reads:
            if stream.requests is not None:
                stream.requests.begin_reads(frame.reads)
            self.reads.receive(stream, frame.reads)
        if frame.watches or frame.unwatch:
            for watch in frame.watches:
                self._watches.open(stream, watch, self._access.check_watch(stream, watch.first, watch.last))
            for id_ in frame.unwatch:
                self._watches.cancel(stream, id_)
        if frame.goodbye:
            self._close_session(stream)
        elif stream.rejection_bytes > self._limits.session_outgoing_bytes_max:
            self._close_slow(stream, f"more than {self._limits.session_outgoing_bytes_max} bytes of rejections unread")

    def check_hello(self, stream: ClientStream, frame: wire.ClientFrame) -> tuple[wire.Code, str] | None:
        """Return the error for a stream's first frame, or None to accept it."""
        hello, caller, limits = frame.hello, stream.caller, self._limits
        if not frame.HasField("hello"):
            return wire.Code.INVALID, "the first frame of a stream must be a hello"
        if hello.wire_version != wire.WIRE_VERSION:
            return wire.Code.WIRE_VERSION, (
                f"this replica speaks version {wire.WIRE_VERSION} of the client interface, the client speaks "
                f"version {hello.wire_version}: use a client of the replica's release"
            )
        if problem := describe_outdated_client(hello.client):
            return wire.Code.WIRE_VERSION, problem
        if hello.cluster and hello.cluster != self._cluster:
            return wire.Code.WRONG_CLUSTER, (
                f"this replica belongs to cluster {self._cluster!r}, the client to {hello.cluster!r}; a store that "
                "was restored from a backup or recovered is a new cluster: reconnect to use it"
            )
        if hello.disks and (refusal := self._backend.check_disks(hello)):
            return refusal
        if hello.session and (problem := self._backend.state.check_session_origin(hello.session)):
            return wire.Code.WRONG_CLUSTER, problem
        if stream.refusal is not None:
            return stream.refusal
        if stream.credentials is not None and self._backend.access.cut_off:
            return wire.Code.UNAVAILABLE, self._backend.access.cut_off_reason
        if caller is not None and caller.streams > limits.client_streams_max:
            return (
                wire.Code.OVERLOADED,
                f"{caller.name} has {limits.client_streams_max} streams to this replica already",
            )
        if len(self._streams) > limits.sessions_attached_max:
            return wire.Code.OVERLOADED, f"{limits.sessions_attached_max} clients are attached to this replica already"
        availability = self._backend.availability
        has_no_choice = stream.gateway or availability.is_last_resort
        if problem := availability.write_problem(gateway=stream.gateway) if has_no_choice else availability.reason:
            return wire.Code.UNAVAILABLE, problem
        # A session is small, and a client needs one to free space in a full store.
        return (
            availability.refusal(removing=True, gateway=stream.gateway) if hello.session == 0 and hello.nonce else None
        )

    def _handshake(self, stream: ClientStream, frame: wire.ClientFrame) -> bool:
        hello = frame.hello
        if (refusal := self.check_hello(stream, frame)) is not None:
            self._reject_handshake(stream, *refusal)
            return False
        stream.handshake_done = True
        stream.follower_reads = hello.follower_reads
        stream.location = (hello.region, hello.zone)
        if hello.session and (problem := self._check_session_id(hello.session)):
            stream.close(wire.Code.SESSION_UNKNOWN, problem)
            return False
        if self._pause is not None and self._pause.active and not (frame.runs or frame.reads or frame.watches):
            self._pause.hold(stream, partial(self._complete_handshake, stream, hello))
        else:
            self._complete_handshake(stream, hello)
        return True

    def _complete_handshake(self, stream: ClientStream, hello: wire.Hello) -> None:
        if hello.session:
            self._bind(stream, hello.session)
        elif hello.nonce:
            self._open(stream, hello.nonce)
        else:
            self._welcome(stream)

    def _deny(self, stream: ClientStream, frame: wire.ClientFrame, code: wire.Code, message: str) -> None:
        """Reject all requests in the frame definitely, and end the stream."""
        for batch in frame.runs:
            self.writes.refuse(stream, batch, code, message)
        for read in frame.reads:
            self.reads.refuse(stream, read.id, code, message)
        stream.close(code, message)

    def _reject_handshake(self, stream: ClientStream, code: wire.Code, message: str) -> None:
        stream.ended = True
        rejection = wire.Rejection(code=code, definite=True, message=message)
        if code == wire.Code.UNAVAILABLE and stream.refusal is None and Condition.DRAINED in self._backend.availability:
            # The client may know no other replica. Without a leader, any member that serves will do.
            has_leader = self._backend.leader(None)[0]
            hint = None if has_leader else self._backend.availability.serving_peer
            rejection.leader, rejection.leader_address = self._backend.leader(hint)
            rejection.cluster = self._cluster
        stream.reject(rejection)

    def _open(self, stream: ClientStream, nonce: bytes) -> None:
        self._opener.open(stream, nonce)

    def _check_session_id(self, session: int) -> str:
        """Return why no replica can have issued this session id; empty if one may have.

        A plausible but unknown id is rejected when its commands are applied, and none of them is executed.
        """
        return "" if session <= kv.REVISION_MAX else f"session {session} exceeds the largest possible id"

    def _bind(self, stream: ClientStream, session: int) -> None:
        if stream.credentials is not None and not verify_session_owner(self._backend, stream, session):
            return
        other = self.by_session.get(session)
        if other is not None and other is not stream:
            other.close(wire.Code.UNAVAILABLE, "the session was attached by another stream")
            self.writes.forget(other)
        stream.session = session
        self.by_session[session] = stream
        self._welcome(stream)

    def _welcome(self, stream: ClientStream) -> None:
        welcome = self._backend.make_welcome()
        welcome.session = stream.session
        if self._backend.driver.serves_follower_writes:
            _route_to_nearest(welcome, stream)
        stream.put_welcome(welcome)
        self._metrics.sessions_opened += 1
        stream.wake()

    def _close_session(self, stream: ClientStream) -> None:
        if stream.session_unverified and not verify_session_owner(self._backend, stream, stream.session):
            return
        owned = stream.session and not (stream.session_unverified and stream.grant and self._backend.access.replicated)
        if owned and self._backend.availability.refusal(removing=True) is None:
            operations = batches.encode_operations([kv.CloseSession(stream.session)])
            self._backend.propose_detached(operations, 1, lambda _outcome: None, system=True)
        stream.ended = True
        stream.wake()

    # ----------------------------------------------------------------------------------------------- internal

    def _close_slow(self, stream: ClientStream, what: str) -> None:
        self._metrics.sessions_closed_slow += 1
        stream.drop_answers()
        stream.close(wire.Code.OVERLOADED, f"the client left {what}")


def _route_to_nearest(welcome: wire.ServerFrame.Welcome, stream: ClientStream) -> None:
    """Change a welcome so that the client uses its nearest replica.

    A client goes to the leader that its welcome names. So only the leader names itself, to the clients that have no
    nearer replica. They then look for its successor as soon as it falls silent.
    """
    welcome.routing = "nearest"
    if welcome.leader != welcome.replica or nearer_endpoint(welcome, *stream.location, ()):
        welcome.leader, welcome.leader_address = 0, ""
