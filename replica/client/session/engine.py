"""Sans-I/O state machine of a client session: exactly-once writes, retries and deadlines.

The engine receives operations, frames and the time. It returns frames to send, completed operations, reconnect requests
and pauses. It never blocks, reads a clock or touches the network: `replica.client.session.connection` runs it over a
transport, and tests drive it directly. Each operation has an opaque *token*, such as a future. This module handles the
stream and the session; `WriteTracker` and `ReadTracker` hold the operations.

**Sequence numbers.** Writes are sent in *batches* (``runs`` on the wire): operations with consecutive sequence numbers,
encoded once. A batch is outstanding until all its operations have completed. When a stream is lost, outstanding batches
are resent on the next one with the same sequence numbers, and the session's window in the replicated state deduplicates
them. Duplicate or late results are ignored.

**Watermark.** Each batch carries ``acknowledged``, the sequence number before the first outstanding one. The cluster
may discard results up to it. An operation that timed out counts as completed and is never resent, unless it is
tracked (``caller_of``).

**Windows.** No sequence number beyond ``acknowledged + session_window`` is used, and the unanswered bytes are bounded
(`replica.client.session.window`). Further operations wait in a bounded queue; beyond `QUEUE_OPERATIONS_MAX` they fail
with `Overloaded`. Writes get their sequence numbers in the order of their calls, except that the renewal of a lease
overtakes the queue. So a lease outlasts its holder's backlog, and a release is never sent before the holder's writes.

**Keep-alives.** An empty frame says that a response is on its way: a large frame is still arriving at either end, or
the replica works through a backlog. A paused replica sends none, although its kernel still acknowledges bytes.

**Batching.** Operations are sent at once while nothing is in flight, and otherwise linger until a response arrives
(`replica.client.session.batching`). Stale reads, large reads and retransmissions never linger.

**Definite and indefinite failures.** A batch is *in doubt* once a transmission has ended without a definite response:
the stream was lost, or a replica reported that it may still commit. A failure is `NotCommitted` only if the operation
was never sent or every transmission was definitely rejected; otherwise it is `Indefinite`. A definite rejection covers
only its own transmission, with one exception: no replica can have proposed an operation that the cluster's protocol
does not support.

**Session loss.** The cluster evicts a session after long inactivity. An operation that was sent once and answered with
"session unknown" by the state machine had no effect. It is resent under a new session with the unsent operations, so an
idle client notices nothing. All other operations in flight fail with `SessionLost`.

**Sessions are opened by the first write.** A client that only reads costs the cluster no durable state, and can be
served while nothing can be decided.

**One invalid operation must not fail its batch.** When a replica rejects a whole batch as malformed, its operations are
resent individually, keeping their sequence numbers.

**Without exactly-once support** (per the handshake reply), an operation that may have taken effect is never resent.

**Reads** are idempotent: they carry a per-stream id, are resent freely and never fail as indefinite.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from operator import attrgetter
from typing import Final, Generic, TypeVar

from replica.client.errors import Indefinite, NotCommitted, SessionLost, Unavailable
from replica.client.session.frames import Completion, FrameBuilder, Limits, OperationQueue, decode_results
from replica.client.session.reads import LOCAL, ReadTracker
from replica.client.session.rejections import PERMANENT, permanent_error, reason_of
from replica.client.session.writes import WriteTracker
from replica.client.transport.reconnect import (
    MISMATCHES,
    Reconnect,
    equally_near_endpoints,
    nearer_endpoint,
    nearer_endpoints,
)
from replica.kv.operations import Failed, Failure
from replica.wire.typed import WIRE_VERSION, ClientFrame, Code, Hello, Rejection, ServerFrame

T = TypeVar("T")

FRAME_OVERHEAD_BYTES: Final = 4096
"""Bytes of a frame reserved for everything but operations."""

OVERLOAD_PAUSE_FIRST_S: Final = 0.005
OVERLOAD_PAUSE_MAX_S: Final = 0.5

_OPERATIONS: Final = attrgetter("operations")


class SessionEngine(Generic[T]):
    """State of one client session. Not thread-safe.

    Args:
        nonce: returns 16 random bytes for each new session.
        jitter: returns a random number between 0 and 1.
        abandoned: returns True for a token whose caller has given up; its operation is dropped if still unsent.
        caller_of: returns the token to fail when a write is in doubt at its deadline. If that is not the write's own
            token, the write is *tracked*: it stays outstanding until its outcome is known.
        stall_s: time without a response after which another replica is tried.
        follow_leader: prefer the leader; otherwise use any replica (for stale reads).
    """

    def __init__(
        self,
        *,
        nonce: Callable[[], bytes],
        jitter: Callable[[], float],
        abandoned: Callable[[T], bool] = lambda _token: False,
        caller_of: Callable[[T], T] = lambda token: token,
        client: str = "",
        cluster: str = "",
        region: str = "",
        zone: str = "",
        stall_s: float = 3.0,
        follow_leader: bool = True,
    ) -> None:
        self._new_nonce = nonce
        self._nonce = b""
        """Nonce of the session being opened. Reused across attempts, so that opening is idempotent."""
        self._jitter = jitter
        self._client = client
        self.cluster = cluster
        """The cluster id; empty until the first welcome."""
        self.redirected_by = ""
        """Id of the cluster that last redirected a handshake. It may have been replaced, so it binds nothing."""
        self._region = region
        self._zone = zone
        self._stall_s = stall_s
        self._follow_leader = follow_leader

        self._frames: FrameBuilder[T] = FrameBuilder(abandoned)
        self.writes: WriteTracker[T] = WriteTracker(self._frames, caller_of)
        self.reads: ReadTracker[T] = ReadTracker(self._frames)
        self.session = 0
        self.replica = 0
        self.epoch = 0
        self.protocol = ""
        self.routing = "leader"
        """Which replica the protocol prefers: the leader, the key's owner, the nearest, and so on."""
        self.leader_address = ""
        self.endpoints: tuple[str, ...] = ()

        self._attaching = False
        self.attached = False
        """True once the current stream has received its welcome."""
        self._goodbye_pending = False
        self._paused_until = 0.0
        self._overload_pauses = 0
        self.overloaded_at = -inf
        """When the replica last refused a request for overload."""
        self._last_received = 0.0
        self._silent_since: float | None = None
        """Set while the replica has not responded since an operation timed out, so that its silence spans retries."""
        self._reconnect: Reconnect | None = None
        self._nearer_address = ""
        """The replica to switch to once the writes in flight are answered."""
        self._leaving = False
        self.answers = 0
        """Number of responses received so far."""
        self.read_at = -inf
        """When the results of a read last arrived, even of one that had timed out."""
        self._tried_nearby: set[str] = set()
        self._refused_by = 0
        """The replica that last rejected a request for not being the leader."""
        self._sought_leader = 0
        """The leader for which the last welcome made the client leave; 0 if it stayed."""
        self.nearer_endpoints: list[str] = []
        """The replicas of the client's zone or region that could serve it in place of a more distant one."""
        self.equally_near_endpoints: list[str] = []
        """The other replicas of its zone or region that could serve it as well as the connected one."""

    # ------------------------------------------------------------------------------------------------- operations

    def tick(self, now: float) -> None:
        """Set the time from which the timeouts of new operations count."""
        self.writes.queue.tick(now)
        self.reads.now = now
        for queue in self.reads.queues.values():
            queue.tick(now)

    @property
    def idle(self) -> bool:
        """True if nothing is queued or outstanding."""
        return not (self._outstanding or self._queued)

    @property
    def _outstanding(self) -> bool:
        return bool(self.writes.batches or self.reads.batches)

    @property
    def _queues(self) -> tuple[OperationQueue[T], ...]:
        return (self.writes.renewals, self.writes.queue, *self.reads.queues.values())

    @property
    def _queued(self) -> bool:
        return bool(self.writes.queued) or any(self.reads.queues.values())

    # ------------------------------------------------------------------------------------------------------- the stream

    def begin_attach(self, now: float) -> Hello:
        """Start the handshake of a new stream and return its first message."""
        assert not self.attached, "one stream at a time"
        self._attaching = True
        self._last_received = now
        opening = not self.session and bool(self.writes.queued)
        if opening and not self._nonce:
            self._nonce = self._new_nonce()
        return Hello(
            wire_version=WIRE_VERSION,
            cluster=self.cluster,
            session=self.session,
            nonce=self._nonce if opening else b"",
            client=self._client,
            region=self._region,
            zone=self._zone,
            long_keys=True,  # a replica of the last release would otherwise shorten pages
        )

    def detached(self, reason: str) -> None:
        """Handle the end of the stream. Unanswered writes are now in doubt."""
        self._attaching = self.attached = self._leaving = False
        self._reconnect = None
        self._nearer_address = ""
        self._paused_until = 0.0
        self._silent_since = None
        self.writes.detached(reason)
        self.reads.detached()

    def _request_reconnect(self, reconnect: Reconnect) -> None:
        """Request another stream and stop sending on this one: without exactly-once, a sent write cannot be retried."""
        self._reconnect = reconnect
        self._nearer_address = ""
        self._leaving = True

    def take_reconnect(self) -> Reconnect | None:
        """Return and clear the pending reconnect request."""
        if self._nearer_address and not any(batch.sent for batch in self.writes.batches.values()):
            self._request_reconnect(Reconnect("another replica is nearer", self._nearer_address, nearer=True))
        reconnect, self._reconnect = self._reconnect, None
        return reconnect

    def take_completed(self) -> list[Completion[T]]:
        """Return the operations completed since the last call."""
        completed, self._frames.completed = self._frames.completed, []
        return completed

    # ---------------------------------------------------------------------------------------------------- sending

    def say_goodbye(self) -> None:
        """End the session with a final frame once nothing is queued or outstanding."""
        self._goodbye_pending = True

    def pause(self, now: float) -> float:
        """Return the seconds until overload backoff or lingering ends and `next_frame` is due; 0 if neither applies."""
        if now < self._paused_until:
            return self._paused_until - now
        until = self.writes.batching.linger_until
        for batching in self.reads.batching.values():
            until = min(until, batching.linger_until)
        return max(0.0, until - now) if until < inf else 0.0

    def next_frame(self, now: float) -> ClientFrame | None:
        """Return the next frame to send, filled as far as possible, or None."""
        if not self.attached or self._leaving or now < self._paused_until:
            return None
        writes, reads, frames = self.writes, self.reads, self._frames
        resending = writes.unsent or reads.unsent
        queued = writes.queued
        reading = any(map(_OPERATIONS, reads.queues.values()))
        if not (resending or queued or reading):
            if self._goodbye_pending and not self._outstanding:
                self._goodbye_pending = False
                return ClientFrame(goodbye=True)
            return None
        if not self.session and queued:
            self._request_reconnect(Reconnect("a session is needed for the first write", stay=True))
            return None
        if not (writes.batches or reads.batches or writes.window.is_full):
            self._last_received = now
        frames.now = now
        frame = ClientFrame()
        capacity = frames.limits.frame_bytes_max - FRAME_OVERHEAD_BYTES
        if resending:
            capacity = writes.resend(frame, capacity)
            if not writes.unsent:
                capacity = reads.resend(frame, capacity)
            resending = writes.unsent or reads.unsent
        if not resending:
            # Lingering writes join a frame that carries retransmitted writes anyway.
            at_once = frame.runs or not frames.limits.batching
            if queued and (at_once or not writes.batching.should_linger(now, queued)):
                capacity = writes.send(frame, capacity)
            if reading:
                reads.send(frame, capacity)
        if not (frame.runs or frame.reads):
            return None
        frames.number += 1
        return frame

    # -------------------------------------------------------------------------------------------------- receiving

    def received(self, frame: ServerFrame, now: float) -> None:
        """Handle a frame. Raises `ValueError` if it is invalid; the caller must then close the stream."""
        if frame.results or self._shows_progress(frame):
            self._last_received, self._silent_since = now, None
            if not (frame.results or frame.read_results or frame.ByteSize()):
                self.writes.keep_alive_received(now)
        if frame.HasField("welcome"):
            self._welcome(frame.welcome)
        if frame.endpoints:
            self.endpoints = tuple(endpoint.address for endpoint in frame.endpoints)
        unknown = ""
        unknown_batches: list[tuple[int, int]] = []
        for result in frame.results:
            results = decode_results(result.results, result.count)
            first_result = results[0]
            if isinstance(first_result, Failed) and first_result.code == Failure.SESSION_UNKNOWN:
                # The session is looked up once per command, so all its results are the same.
                unknown = first_result.message or first_result.code
                unknown_batches.append((result.first_sequence, result.count))
            else:
                self.answers += 1
                self._overload_pauses = 0
                self.writes.answered(result.first_sequence, result.count, results, now)
        for first, count in reversed(unknown_batches):
            self.writes.requeue(first, count)
        if unknown:
            self.session_lost(unknown)
        for answer in frame.read_results:
            self.read_at = now
            if answer.id in self.reads.batches:
                self.answers += 1
                self._overload_pauses = 0
                self.reads.answered(answer.id, answer.results, now)
        for rejection in frame.rejections:
            self._rejected(rejection, now)
        if frame.HasField("closing"):
            self._closing(frame.closing.code, frame.closing.message)

    def _shows_progress(self, frame: ServerFrame) -> bool:
        """Return False for a frame that a replica cut off from its quorum could send while operations wait for one."""
        if not (answers := frame.read_results):
            return not frame.HasField("pong")
        reads = self.reads.batches
        for answer in answers:
            if (batch := reads.get(answer.id)) is None or not batch.consistency & LOCAL:
                return True
        return not self.writes.batches and all(batch.consistency & LOCAL for batch in reads.values())

    def _welcome(self, welcome: ServerFrame.Welcome) -> None:
        if welcome.wire_version != WIRE_VERSION:
            raise ValueError(f"the replica speaks version {welcome.wire_version}, this client {WIRE_VERSION}")
        if self.session and welcome.session != self.session:
            raise ValueError(f"the replica attached session {welcome.session} where {self.session} was meant")
        self.cluster = self.cluster or welcome.cluster
        if not self.session:
            self.writes.begin_session()
        self.session = welcome.session
        if self.session:
            self._nonce = b""
        self.writes.exactly_once = welcome.exactly_once
        self.replica = welcome.replica
        self.epoch = welcome.epoch
        self.protocol = welcome.protocol
        self.routing = welcome.routing or "leader"
        self.leader_address = welcome.leader_address
        self.endpoints = tuple(endpoint.address for endpoint in welcome.endpoints)
        if welcome.HasField("limits"):
            stated, before = welcome.limits, self._frames.limits
            self._frames.limits = Limits(
                key_bytes_max=stated.key_bytes_max or before.key_bytes_max,
                value_bytes_max=stated.value_bytes_max or before.value_bytes_max,
                run_operations_max=stated.run_operations_max or before.run_operations_max,
                frame_bytes_max=max(stated.frame_bytes_max, 2 * FRAME_OVERHEAD_BYTES)
                if stated.frame_bytes_max
                else before.frame_bytes_max,
                session_window=stated.session_window or before.session_window,
            )
        any_serves = self.may_use_any_replica and not welcome.leader
        self.nearer_endpoints = nearer_endpoints(welcome, self._region, self._zone) if any_serves else []
        self.equally_near_endpoints = equally_near_endpoints(welcome, self._region, self._zone)
        self.attached = True
        sought, self._sought_leader = self._sought_leader, 0
        if self._follow_leader and welcome.leader:
            # SDPaxos names its sequencer, which takes no commands while another replica holds its log. Any other
            # replica serves, so a client stays here if the sequencer has turned it away, or has not welcomed it.
            stays = self.routing == "nearest" and welcome.leader in {self._refused_by, sought}
            if welcome.leader != welcome.replica and welcome.leader_address and not stays:
                self._sought_leader = welcome.leader
                self._request_reconnect(Reconnect("another replica leads", welcome.leader_address))
        else:
            self._prefer_nearby(welcome)

    @property
    def may_use_any_replica(self) -> bool:
        """True if the session writes, and the protocol lets it do so at any replica."""
        return self._follow_leader and self.routing in {"nearest", "owner"}

    @property
    def seeks_nearest(self) -> bool:
        """True if any replica can serve and the client, having no region, must measure which is nearest."""
        return self.may_use_any_replica and not self._region

    def switch_to_nearer(self, address: str) -> bool:
        """Request a reconnect to a nearer replica. Return False if that is not safe now; try again later.

        The writes in flight are answered first. Else they would be in doubt, and be ordered a second time.
        """
        if not self.attached or self._leaving or (self.writes.batches and not self.writes.exactly_once):
            return False
        self._nearer_address, self._leaving = address, True
        return True

    def avoid(self, address: str) -> None:
        """Do not return to a replica that is gone merely because it is near."""
        self._tried_nearby.add(address)

    def _prefer_nearby(self, welcome: ServerFrame.Welcome) -> None:
        """Prefer a replica in the client's zone or region. Each is tried once."""
        nearer = nearer_endpoint(welcome, self._region, self._zone, self._tried_nearby)
        if nearer:
            self._tried_nearby.add(nearer)
            self._request_reconnect(Reconnect("another replica is nearer", nearer, nearer=True))

    def _rejected(self, rejection: Rejection, now: float) -> None:
        code, reason = rejection.code, reason_of(rejection.code, rejection.message)
        if rejection.leader_address:
            self.redirected_by = rejection.cluster
        if code == Code.NOT_LEADER:
            self._refused_by = self.replica
        if code == Code.SESSION_UNKNOWN:
            self.session_lost(reason)
            return
        permanent = permanent_error(rejection, reason) if rejection.definite and code in PERMANENT else None
        if code == Code.OVERLOADED and rejection.definite:
            self._pause(now)
        elif permanent is None:
            self._request_reconnect(Reconnect(reason, rejection.leader_address))
        if rejection.count:
            self.writes.rejected(rejection, reason, now)
        elif rejection.read_id:
            self.reads.rejected(rejection.read_id, code, permanent)
        elif code == Code.OVERLOADED:
            self._request_reconnect(Reconnect(reason))
        elif permanent is not None:
            self._request_reconnect(Reconnect(reason, mismatch=MISMATCHES.get(code)))

    def _pause(self, now: float) -> None:
        ceiling = min(OVERLOAD_PAUSE_MAX_S, OVERLOAD_PAUSE_FIRST_S * 2.0 ** min(self._overload_pauses, 10))
        self._overload_pauses += 1
        self.overloaded_at = now
        self._paused_until = now + ceiling * (0.5 + 0.5 * self._jitter())

    def _closing(self, code: int, message: str) -> None:
        reason = reason_of(code, message)
        if code == Code.SESSION_UNKNOWN:
            self.session_lost(reason)
        elif self._reconnect is None:
            # Keep an earlier rejection's request, which may be more specific. After a welcome, the next handshake
            # decides whether the client is rejected: its token may only have changed.
            self._request_reconnect(Reconnect(reason, mismatch=None if self.attached else MISMATCHES.get(code)))

    # ---------------------------------------------------------------------------------------- failing and expiring

    def session_lost(self, reason: str) -> None:
        """Fail the writes in flight with `SessionLost`, and request a new session."""
        self.writes.fail_outstanding(None, SessionLost(f"the cluster no longer knows the session: {reason}"))
        assert not self.writes.batches
        self.session = 0
        self.attached = False
        self._request_reconnect(Reconnect(reason, stay=True))

    def expire(self, now: float, diagnosis: str) -> None:
        """Fail operations past their deadline, with ``diagnosis`` in the message. Call this frequently."""
        self.tick(now)
        unavailable = f"the deadline passed before a replica accepted the operation ({diagnosis})"
        self.writes.slide_deadlines()
        for queue in self._queues:
            expired = queue.remove_expired(now)
            if expired:
                self._frames.completed.append((list(expired), Unavailable(unavailable)))
        late_writes = self.writes.expire(now, diagnosis, unavailable)
        late_reads = self.reads.expire(now, diagnosis)
        self._detect_stall(now, timed_out=late_writes or late_reads)

    def _detect_stall(self, now: float, *, timed_out: bool) -> None:
        """Reconnect if the replica is silent; it may be partitioned.

        Without exactly-once, reconnecting would fail the writes in flight, so only a missed deadline triggers it.
        """
        if timed_out and self._silent_since is None:
            self._silent_since = self._last_received
        stuck = self._attaching if not self.attached else (self._awaits_answer and self._may_leave) or timed_out
        silent_s = now - (self._last_received if self._silent_since is None else self._silent_since)
        if stuck and silent_s >= self._stall_s:
            self._request_reconnect(Reconnect(f"no answer for {silent_s:.1f} s", silent=True))

    def silence_s(self, now: float) -> float:
        """Return for how long a response has been awaited; 0 if none is, or if leaving would fail a write."""
        if not self.attached:
            return now - self._last_received if self._attaching else 0.0
        if not self._may_leave:
            return 0.0
        if self._silent_since is not None:
            return now - self._silent_since
        return now - self._last_received if self._awaits_answer else 0.0

    @property
    def _awaits_answer(self) -> bool:
        if self.writes.window.is_full and self.writes.queue.operations:
            return True  # even if the writes that fill the window have timed out
        writes, reads = self.writes.batches, self.reads.batches
        return any(batch.sent for batch in writes.values()) or any(batch.sent for batch in reads.values())

    @property
    def _may_leave(self) -> bool:
        return self.writes.exactly_once or not self.writes.batches

    def fail_all(self, definite: NotCommitted, indefinite: Indefinite) -> None:
        """Fail every operation: with ``indefinite`` if it may have taken effect, else with ``definite``."""
        for queue in self._queues:
            if queue.operations:
                self._frames.completed.append((list(queue.clear()), definite))
        self.writes.fail_outstanding(definite, indefinite)
        self.reads.fail_outstanding(definite)
        self.writes.unsent = self.reads.unsent = False
        self.writes.forget_frames()
        self.reads.forget_frames()
