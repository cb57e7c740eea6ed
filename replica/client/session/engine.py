"""The session engine: what a client keeps so that every operation takes effect once, or says that it cannot know.

Theory of operation
-------------------
A pure object, like a protocol: it is handed operations, frames and the time, and hands back frames to send,
operations that are settled, and wishes (go to another replica, wait a while). It never waits, never reads a clock and
never touches a network; `replica.client.session.connection` drives it over a port, tests drive it by hand. *Tokens*
stand for the caller's operations; the engine only carries them (they are futures, or anything else). Here is what
concerns the attachment and the session; `WriteTracker` and `ReadTracker` keep what is asked for.

**Sequences.** Writes leave as *runs*: operations with consecutive sequence numbers in the engine's session, encoded
once. A run is outstanding until each of its operations is settled. Whenever the stream is lost, all outstanding runs
are sent again on the next one, under the same sequences: the session's window in the replicated state sees to it that
each takes effect once. Results that arrive twice, or late, find nothing outstanding and are passed over.

**The watermark.** Every run says that all sequences up to ``acknowledged`` are settled here, so that the cluster may
forget their results. It is the sequence before the first outstanding one. An operation that was given up (deadline)
counts as settled; it is never sent again.

**The window.** No sequence beyond ``acknowledged + session_window`` is used. Operations beyond it wait in the queue,
whose length is bounded: beyond `QUEUE_OPERATIONS_MAX` they are refused, definitely.

**Few frames at a time.** What is asked for leaves at once while nothing is unanswered; else it gathers until an answer
comes (`replica.client.session.batching`). Stale reads, reads that travel alone and what is sent again do not.

**Definite or not.** A run is *doubtful* once a transmission of it ended without a definite answer (the stream was
lost, or a replica said that it may yet happen). An operation that fails was certainly without effect only if it was
never sent, or if every transmission was refused definitely; otherwise the error is an `Indefinite` one. A replica's
definite refusal speaks for this transmission, not for an earlier one, save one: what the cluster's protocol does not
offer, no replica has ever proposed.

**Sessions that are lost.** A session is evicted after long silence. An operation that was sent once, and was answered
with "session unknown" where it was applied, had no effect: it goes out again under a new session, together with what
was not sent yet, and an idle client notices nothing. Of everything else that was on its way nobody can say what became
of it: that ends as `SessionLost`.

**No session without a write.** As long as only reads are asked for, the stream is attached without a session: a reader
costs the cluster nothing durable and can be served where nothing can be decided.

**One bad operation** must not fail its company: when a replica refuses a whole run or read as malformed, its
operations are sent again one by one, under their sequences.

**Without exactly-once** (the welcome says so) nothing that may have taken effect is ever sent again.

**Reads** change nothing: they carry an id of the stream's, are sent again at will and never fail as indefinite.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from operator import attrgetter
from typing import Final, Generic, TypeVar

from replica.client.errors import Indefinite, NotCommitted, SessionLost, Unavailable
from replica.client.session.frames import Completion, FrameBuilder, Limits, decode_results
from replica.client.session.reads import ReadTracker
from replica.client.session.rejections import PERMANENT, reason_of
from replica.client.session.writes import WriteTracker
from replica.client.transport.reconnect import MISMATCHES, Reconnect, nearer_endpoint
from replica.kv.operations import KEY_BYTES_MAX, Failed, Failure
from replica.wire.typed import WIRE_VERSION, ClientFrame, Code, Hello, Rejection, ServerFrame

T = TypeVar("T")

FRAME_OVERHEAD_BYTES: Final = 4096
"""What a frame may need beside operations."""

OVERLOAD_PAUSE_FIRST_S: Final = 0.005
OVERLOAD_PAUSE_MAX_S: Final = 0.5

_OPERATIONS: Final = attrgetter("operations")


class SessionEngine(Generic[T]):
    """One client's session. Not thread-safe.

    Args:
        nonce: yields 16 random bytes for each new session.
        jitter: yields a number between 0 and 1.
        abandoned: says of a token that its caller no longer waits; what was not sent yet is then dropped.
        stall_s: a replica that leaves operations unanswered for so long is left for another.
        follow_leader: prefer the leader; otherwise any replica will do (stale reads).
    """

    def __init__(
        self,
        *,
        nonce: Callable[[], bytes],
        jitter: Callable[[], float],
        abandoned: Callable[[T], bool] = lambda _token: False,
        client: str = "",
        cluster: str = "",
        region: str = "",
        zone: str = "",
        stall_s: float = 3.0,
        follow_leader: bool = True,
    ) -> None:
        self._new_nonce = nonce
        self._nonce = b""
        """Of the session that is being opened: the same until one is there, however often it takes to attach, so that
        a replica that was asked before opens no other."""
        self._jitter = jitter
        self._client = client
        self.cluster = cluster
        """Which cluster the client belongs to; empty until it has found one."""
        self._region = region
        self._zone = zone
        self._stall_s = stall_s
        self._follow_leader = follow_leader

        self._frames: FrameBuilder[T] = FrameBuilder(abandoned)
        self.writes: WriteTracker[T] = WriteTracker(self._frames)
        self.reads: ReadTracker[T] = ReadTracker(self._frames)
        self.session = 0
        self.replica = 0
        self.epoch = 0
        self.protocol = ""
        self.routing = "leader"
        """Whom the protocol wants to be asked: the leader, the owner of a key, the nearest replica …"""
        self.leader_address = ""
        self.endpoints: tuple[str, ...] = ()

        self._attaching = False
        self.attached = False
        """Whether the present attachment was welcomed."""
        self._goodbye = False
        self._paused_until = 0.0
        self._overload_pauses = 0
        self._heard = 0.0
        self._wish: Reconnect | None = None
        self._leaving = False
        self.answers = 0
        """How many frames have settled something, so far."""
        self._tried_nearby: set[str] = set()

    # ------------------------------------------------------------------------------------------------- operations

    def tick(self, now: float) -> None:
        """Timeouts of operations added from now on count from ``now``."""
        self.writes.queue.tick(now)
        self.reads.now = now
        for queue in self.reads.queues.values():
            queue.tick(now)

    @property
    def idle(self) -> bool:
        """Nothing is queued and nothing outstanding."""
        return not (self._outstanding or self._queued)

    @property
    def _outstanding(self) -> bool:
        return bool(self.writes.runs or self.reads.queries)

    @property
    def _queued(self) -> bool:
        return bool(self.writes.queue.operations) or any(self.reads.queues.values())

    # --------------------------------------------------------------------------------------------- the attachment

    def attaching(self, now: float) -> Hello:
        """A new attachment is being made: what it begins with."""
        assert not self.attached, "one attachment at a time"
        self._attaching = True
        self._heard = now
        opening = not self.session and bool(self.writes.queue.operations)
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
            long_keys=True,
        )

    def detached(self, reason: str) -> None:
        """The attachment ended. What was sent on it and not answered has become doubtful."""
        self._attaching = self.attached = self._leaving = False
        self._wish = None
        self._paused_until = 0.0
        self.writes.detached(reason)
        self.reads.detached()

    def _want(self, wish: Reconnect) -> None:
        """Nothing is sent on this attachment from here on: without exactly-once it could not be taken back."""
        self._wish = wish
        self._leaving = True

    def take_wish(self) -> Reconnect | None:
        """What the driver should do about the attachment, if anything; each wish is handed out once."""
        wish, self._wish = self._wish, None
        return wish

    def take_settled(self) -> list[Completion[T]]:
        """Operations settled since the last call."""
        settled, self._frames.settled = self._frames.settled, []
        return settled

    # ---------------------------------------------------------------------------------------------------- sending

    def say_goodbye(self) -> None:
        """End the session once nothing is queued or outstanding: the last frame says so."""
        self._goodbye = True

    @property
    def pending(self) -> bool:
        """Something waits to be sent."""
        return self.writes.unsent or self.reads.unsent or self._queued or self._goodbye

    def pause(self, now: float) -> float:
        """In how many seconds to ask for a frame again whatever happens, because the replica was overloaded or because
        something gathers; 0 for no such time."""
        if now < self._paused_until:
            return self._paused_until - now
        until = self.writes.gathered.held_until
        for gathered in self.reads.gathered.values():
            until = min(until, gathered.held_until)
        return max(0.0, until - now) if until < inf else 0.0

    def next_frame(self, now: float) -> ClientFrame | None:
        """The frame to send now, with everything that accumulated and fits; None when there is nothing."""
        if not self.attached or self._leaving or now < self._paused_until:
            return None
        writes, reads, frames = self.writes, self.reads, self._frames
        again = writes.unsent or reads.unsent
        queue = writes.queue
        reading = any(map(_OPERATIONS, reads.queues.values()))
        if not (again or queue.operations or reading):
            if self._goodbye and not self._outstanding:
                self._goodbye = False
                return ClientFrame(goodbye=True)
            return None
        if not self.session and queue.operations:
            self._want(Reconnect("a session is needed for the first write", stay=True))
            return None
        if not writes.runs and not reads.queries:
            self._heard = now
        frames.now = now
        frame = ClientFrame()
        room = frames.limits.frame_bytes_max - FRAME_OVERHEAD_BYTES
        if again:
            room = writes.send_again(frame, room)
            if not writes.unsent:
                room = reads.send_again(frame, room)
            again = writes.unsent or reads.unsent
        if not again:
            # Where a frame leaves with such anyway, what has gathered goes along.
            if queue.operations and (frame.runs or not writes.gathered.holds(now, len(queue.operations))):
                room = writes.send(frame, room)
            if reading:
                reads.send(frame, room)
        if not (frame.runs or frame.reads):
            return None
        frames.number += 1
        return frame

    # -------------------------------------------------------------------------------------------------- receiving

    def received(self, frame: ServerFrame, now: float) -> None:
        """Digest a frame. Raises `ValueError` for one that makes no sense; the attachment is then to be left."""
        self._heard = now
        if frame.HasField("welcome"):
            self._welcome(frame.welcome)
        if frame.endpoints:
            self.endpoints = tuple(endpoint.address for endpoint in frame.endpoints)
        unknown = ""
        refused_runs: list[tuple[int, int]] = []
        for result in frame.results:
            results = decode_results(result.results, result.count)
            refused = results[0]
            if isinstance(refused, Failed) and refused.code == Failure.SESSION_UNKNOWN:
                # The session is looked up once a command: all its results say so.
                unknown = refused.message or refused.code
                refused_runs.append((result.first_sequence, result.count))
            else:
                self.answers += 1
                self._overload_pauses = 0
                self.writes.answered(result.first_sequence, result.count, results, now)
        for first, count in reversed(refused_runs):
            self.writes.take_back(first, count)
        if unknown:
            self.session_lost(unknown)
        for answer in frame.read_results:
            if answer.id in self.reads.queries:
                self.answers += 1
                self._overload_pauses = 0
                self.reads.answered(answer.id, answer.results, now)
        for rejection in frame.rejections:
            self._rejected(rejection, now)
        if frame.HasField("closing"):
            self._closing(frame.closing.code, frame.closing.message)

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
        self.attached = True
        if self._follow_leader and welcome.leader:
            if welcome.leader != welcome.replica and welcome.leader_address:
                self._want(Reconnect("another replica leads", welcome.leader_address))
        else:
            self._look_nearby(welcome)

    @property
    def seeks_nearest(self) -> bool:
        """Would any replica do, and is it for the client to find out which is nearest? Where it knows its own region it
        goes by that."""
        return self._follow_leader and self.routing in {"nearest", "owner"} and not self._region

    def nearer(self, address: str) -> bool:
        """Another replica is nearer: go there, unless something would be lost by it (then False: ask again later)."""
        if not self.attached or self._leaving or (self.writes.runs and not self.writes.exactly_once):
            return False
        self._want(Reconnect("another replica is nearer", address))
        return True

    def _look_nearby(self, welcome: ServerFrame.Welcome) -> None:
        """Where any replica will do, one in the own zone or region is better; each is tried once."""
        nearer = nearer_endpoint(welcome, self._region, self._zone, self._tried_nearby)
        if nearer:
            self._tried_nearby.add(nearer)
            self._want(Reconnect("another replica is nearer", nearer))

    def _rejected(self, rejection: Rejection, now: float) -> None:
        code, reason = rejection.code, reason_of(rejection.code, rejection.message)
        if code == Code.SESSION_UNKNOWN:
            self.session_lost(reason)
            return
        if code == Code.TOO_LARGE and self._frames.limits.key_bytes_max < KEY_BYTES_MAX and "upgrade" not in reason:
            reason += "; if the replica runs an earlier release, finish the upgrade of all replicas for larger limits"
        final = PERMANENT.get(code) if rejection.definite else None
        if code == Code.OVERLOADED and rejection.definite:
            self._pause(now)
        elif final is None:
            self._want(Reconnect(reason, rejection.leader_address))
        if rejection.count:
            self.writes.rejected(rejection, reason)
        elif rejection.read_id:
            self.reads.rejected(rejection.read_id, code, final, reason)
        elif code == Code.OVERLOADED:
            self._want(Reconnect(reason))
        elif final is not None:
            self._want(Reconnect(reason, mismatch=MISMATCHES.get(code)))

    def _pause(self, now: float) -> None:
        ceiling = min(OVERLOAD_PAUSE_MAX_S, OVERLOAD_PAUSE_FIRST_S * 2.0 ** min(self._overload_pauses, 10))
        self._overload_pauses += 1
        self._paused_until = now + ceiling * (0.5 + 0.5 * self._jitter())

    def _closing(self, code: int, message: str) -> None:
        reason = reason_of(code, message)
        if code == Code.SESSION_UNKNOWN:
            self.session_lost(reason)
        elif self._wish is None:
            # A rejection before it may have said more.
            self._want(Reconnect(reason, mismatch=MISMATCHES.get(code)))

    # ---------------------------------------------------------------------------------------- failing and expiring

    def session_lost(self, reason: str) -> None:
        """The cluster does not know the session: what was sent under it is indefinite, a new one is opened."""
        self.writes.give_up(None, SessionLost(f"the cluster no longer knows the session: {reason}"))
        assert not self.writes.runs
        self.session = 0
        self.attached = False
        self._want(Reconnect(reason, stay=True))

    def expire(self, now: float, account: str) -> None:
        """Settle what is past its deadline; ``account`` says what is known of the reasons. To be called often."""
        self.tick(now)
        unavailable = f"the deadline passed before a replica took it ({account})"
        for queue in (self.writes.queue, *self.reads.queues.values()):
            expired = queue.remove_expired(now)
            if expired:
                self._frames.settled.append((list(expired), Unavailable(unavailable)))
        late_writes = self.writes.expire(now, account, unavailable)
        late_reads = self.reads.expire(now, account)
        self._suspect(now, suspicious=late_writes or late_reads)

    def _suspect(self, now: float, *, suspicious: bool) -> None:
        """A replica that leaves everything unanswered may be cut off; ask another. Without exactly-once writes
        that are on their way would be lost by leaving, so only a deadline that passed counts."""
        runs, queries = self.writes.runs, self.reads.queries
        waiting = any(run.sent for run in runs.values()) or any(query.sent for query in queries.values())
        silent = now - self._heard >= self._stall_s
        may_leave = self.writes.exactly_once or not runs
        stuck = self._attaching if not self.attached else (waiting and may_leave) or suspicious
        if stuck and silent:
            self._want(Reconnect(f"no answer for {now - self._heard:.1f} s"))

    def fail_everything(self, definite: NotCommitted, indefinite: Indefinite) -> None:
        """Settle all there is, each with the error that is true of it."""
        for queue in (self.writes.queue, *self.reads.queues.values()):
            if queue.operations:
                self._frames.settled.append((list(queue.clear()), definite))
        self.writes.give_up(definite, indefinite)
        self.reads.give_up(definite)
        self.writes.unsent = self.reads.unsent = False
        self.writes.forget_frames()
        self.reads.forget_frames()
