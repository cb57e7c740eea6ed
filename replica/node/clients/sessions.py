"""The service that clients attach to: frames in, commands and reads out, results back.

One `ClientStream` is one stream of one client, for at most one session. `SessionService` serves it over gRPC,
`replica.node.embedded` within the process, and both call the same two ends: `Sessions.receive` for a frame that came
in, and the attachment for what has accumulated on the way out.

What a client may rely on:

- The first frame greets. ``session`` 0 with a ``nonce`` opens a session through the log; the welcome
  carries its id. ``session`` 0 without a nonce attaches without a session, for reads alone. A session named
  in the greeting is taken as it stands: should nobody know it, its runs are answered so.
- A greeting that cannot be served is answered with a `Rejection` of no run and no read, which names the
  leader where it is the leader who should be asked, and the end of the stream.
- A client belongs to the cluster that it names, or whose session it has. One that knows a store as it was before that
  was restored from a backup, or recovered without its majority, is refused as ``WRONG_CLUSTER``.
- While the storage is nearly full, what would add to it is refused as ``STORAGE_FULL``; a run of nothing but deletions,
  compactions and reads still passes, up to a second mark (`replica.storage.disk.space`), and so does opening a session.
- A run is answered in full: its sequences come back in one or more `RunResult`, or in a `Rejection`. What
  the node refuses by itself is definite: it was never proposed.
- A sequence may be answered more than once, though it takes effect once: replicas forward again what seems lost.
  The first answer holds, and a client passes over the others.
- Results go to whichever stream the session is attached to at this replica, on any replica that applies them.
  A second stream for the same session takes its place; the first one is closed.
- A read is answered by one `ReadResult` or one `Rejection`.
- A watch is told of by `WatchNews`: that it has started, then whatever concerns it (`replica.node.clients.watches`),
  and that it has ended, unless the client or the stream ended it. It needs no session, and any replica serves it.

Nothing here waits for a single command: frames are parsed, turned into commands and queued by plain calls,
and everything that one turn of the loop produces for a client leaves in one frame.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from replica.kv import batches
from replica.kv import operations as kv
from replica.node.config import Limits
from replica.node.telemetry.metrics import NodeMetrics
from replica.rpc import Call
from replica.wire import typed as wire

from .access import AccessDenied
from .backend import Backend
from .callers import Callers, check_watch
from .reads import Reads
from .session_opener import SessionOpener
from .stream import ClientStream
from .watches import Watches
from .writes import Writes

__all__ = ["Sessions"]

ANSWERED_BYTES_MAX: Final = 8 << 20
"""A frame to a client has no more of answers, however large the frames are that this replica takes: clients take
16 MiB, and a last answer may go beyond this."""


class Sessions:
    """All attachments of one replica. Called from the loop's thread alone."""

    def __init__(
        self,
        engine: Backend,
        *,
        cluster: str,
        limits: Limits,
        batch_max: int,
        metrics: NodeMetrics,
        watches: Watches | None = None,
        callers: Callers | None = None,
    ) -> None:
        """Without ``watches``, nobody can watch here; without ``callers``, everybody may do everything."""
        self._engine = engine
        self._watches = watches
        self.callers = callers
        self._cluster = cluster
        self._limits = limits
        self._metrics = metrics
        self._attachments: set[ClientStream] = set()
        self.by_session: dict[int, ClientStream] = {}
        """The streams that have a session, by it. To be looked at from outside, and changed here alone."""
        self._touched: set[ClientStream] = set()
        self._openings = SessionOpener(engine, self._bind, self._close)
        self.writes = self._make_writes(batch_max)
        self.writes.callers = callers
        self.reads = self._make_reads()

    def _make_writes(self, batch_max: int) -> Writes:
        return Writes(self._engine, self._limits, self._metrics, self.by_session, self._touched, batch_max=batch_max)

    def _make_reads(self) -> Reads:
        return Reads(self._engine, self._limits, self._metrics, self._touched)

    def tell_apart(self, callers: Callers) -> None:
        """Know who calls, with what each may do, from here on."""
        self.callers = self.writes.callers = callers

    # --------------------------------------------------------------------------------------- coming and going

    @property
    def attached(self) -> int:
        """How many streams there are."""
        return len(self._attachments)

    def attach(self, call: Call | None = None) -> ClientStream:
        """A new stream, which has not said anything yet; ``call`` is what it travels on."""
        attachment = ClientStream(min(self._limits.frame_bytes_max, ANSWERED_BYTES_MAX))
        if self.callers is not None and call is not None:
            try:
                attachment.caller = self.callers.arrive(call)
            except AccessDenied as denied:
                attachment.denied = denied
        self._attachments.add(attachment)
        return attachment

    def name_of(self, context: Any) -> str:
        """Who calls, in words."""
        return "somebody" if self.callers is None else self.callers.name_of(context)

    def detach(self, attachment: ClientStream) -> None:
        """The stream is gone. What it proposed may still take effect."""
        attachment.ended = True
        self._attachments.discard(attachment)
        self._touched.discard(attachment)
        if self.by_session.get(attachment.session) is attachment:
            del self.by_session[attachment.session]
        self.writes.forget(attachment)
        attachment.drop_answers()
        if self._watches is not None:
            self._watches.detach(attachment)
        if self.callers is not None and attachment.caller is not None:
            self.callers.leave(attachment.caller)
            attachment.caller = None
        attachment.wake()

    def review(self) -> None:
        """End the streams whose tokens have expired or were withdrawn."""
        for attachment in list(self._attachments):
            if attachment.caller is not None and attachment.caller.grant is not None and attachment.greeted:
                denied = self._denied(attachment)
                if denied is not None and not attachment.ended:
                    self._close(attachment, denied.code, str(denied))

    def report_progress(self, now: float, *, applying: bool) -> None:
        """Tell the clients that wait for a sliced read, or with ``applying`` for anything, that work is going on.

        Close the streams of those that have not taken large answers for as long as a read may take.
        """
        for attachment in list(self._attachments):
            if attachment.holds_up_reads and not attachment.ended:
                attachment.stalled_since = attachment.stalled_since or now
                if now - attachment.stalled_since >= self._limits.read_timeout_s:
                    self._close_slow(attachment, f"large answers untaken for {self._limits.read_timeout_s:g} s")
                    attachment.wake()
            if attachment.sliced_reads or (applying and (attachment.reads or attachment.in_flight)):
                attachment.put_progress()
                attachment.wake()

    def tell_endpoints(self, endpoints: Sequence[wire.Endpoint]) -> None:
        """Tell every client who the members are now: it may need them when this replica is gone."""
        for attachment in list(self._attachments):  # telling one may end it
            if attachment.greeted and not attachment.ended:
                attachment.put_endpoints(endpoints)
                attachment.wake()

    def close_all(self, code: wire.Code, message: str) -> None:
        """Tell every client that this replica ends its stream."""
        for attachment in list(self._attachments):
            attachment.put_closing(code, message)
            attachment.wake()

    def flush(self) -> None:
        """The turn is over: send each client what has accumulated for it."""
        touched = list(self._touched)
        self._touched.clear()
        for attachment in touched:
            if attachment.outgoing_bytes > self._limits.session_outgoing_bytes_max and not attachment.ended:
                self._close_slow(attachment, f"more than {self._limits.session_outgoing_bytes_max} bytes untaken")
            attachment.wake()

    # ----------------------------------------------------------------------------------------------- incoming

    def receive(self, attachment: ClientStream, frame: wire.ClientFrame) -> None:
        """A frame of the client."""
        if attachment.ended:
            return
        if not attachment.greeted:
            if not self._greet(attachment, frame):
                return
        elif frame.HasField("hello"):
            self._close(attachment, wire.Code.INVALID, "a stream is greeted once")
            return
        elif (denied := self._denied(attachment)) is not None:
            self._deny(attachment, frame, denied)
            return
        if frame.runs:
            self.writes.receive(attachment, frame.runs)
        if frame.reads:
            self.reads.receive(attachment, frame.reads)
        if self._watches is not None and (frame.watches or frame.unwatch):
            for watch in frame.watches:
                self._watches.open(attachment, watch, self._watch_refusal(attachment, watch))
            for id_ in frame.unwatch:
                self._watches.cancel(attachment, id_)
        if frame.goodbye:
            self._goodbye(attachment)

    def _greet(self, attachment: ClientStream, frame: wire.ClientFrame) -> bool:
        hello = frame.hello
        refusal: tuple[wire.Code, str] | None = None
        if not frame.HasField("hello"):
            refusal = wire.Code.INVALID, "the first frame of a stream carries a hello"
        elif hello.wire_version != wire.WIRE_VERSION:
            refusal = (
                wire.Code.WIRE_VERSION,
                (
                    f"this replica speaks version {wire.WIRE_VERSION} of the client interface, the client speaks "
                    f"version {hello.wire_version}: use a client of the replica's release"
                ),
            )
        elif hello.cluster and hello.cluster != self._cluster:
            refusal = (
                wire.Code.WRONG_CLUSTER,
                (
                    f"this replica belongs to cluster {self._cluster!r}, the client to {hello.cluster!r}; a store that "
                    "was restored from a backup, or recovered, is another one: connect again to go on with that"
                ),
            )
        elif hello.session and (former := self._engine.former(hello.session)):
            refusal = wire.Code.WRONG_CLUSTER, former
        elif attachment.denied is not None:
            refusal = attachment.denied.code, str(attachment.denied)
        elif attachment.caller is not None and attachment.caller.streams > self._limits.client_streams_max:
            refusal = (
                wire.Code.OVERLOADED,
                f"{attachment.caller.name} has {self._limits.client_streams_max} streams to this replica already",
            )
        elif len(self._attachments) > self._limits.sessions_attached_max:
            refusal = (
                wire.Code.OVERLOADED,
                f"{self._limits.sessions_attached_max} clients are attached to this replica already",
            )
        elif problem := self._engine.unavailable():
            refusal = wire.Code.UNAVAILABLE, problem
        elif hello.session == 0 and hello.nonce:
            # A session is small, and whoever comes to empty a full store needs one.
            refusal = self._engine.refusal(removing=True)
        if refusal is not None:
            code, message = refusal
            self._turn_away(attachment, wire.Rejection(code=code, definite=True, message=message))
            return False
        attachment.greeted = True
        attachment.client = hello.client
        attachment.long_keys = hello.long_keys
        if hello.session:
            if problem := self.implausible(hello.session):
                self._close(attachment, wire.Code.SESSION_UNKNOWN, problem)
                return False
            self._bind(attachment, hello.session)
        elif hello.nonce:
            self._open(attachment, hello.nonce)
        else:
            self._welcome(attachment)
        return True

    def _denied(self, attachment: ClientStream) -> AccessDenied | None:
        """Why the client may do nothing any more, or None."""
        caller = attachment.caller
        if caller is not None and caller.grant is not None and self.callers is not None and attachment.denied is None:
            try:
                self.callers.check(caller)
            except AccessDenied as denied:
                attachment.denied = denied
        return attachment.denied

    def _deny(self, attachment: ClientStream, frame: wire.ClientFrame, denied: AccessDenied) -> None:
        """Refuse all of the frame, definitely, and end the stream."""
        for run in frame.runs:
            self.writes.refuse(attachment, run, denied.code, str(denied))
        for read in frame.reads:
            self.reads.refuse(attachment, read.id, denied.code, str(denied))
        self._close(attachment, denied.code, str(denied))

    def _watch_refusal(self, attachment: ClientStream, watch: wire.Watch) -> tuple[wire.Code, str] | None:
        if attachment.caller is not None:
            try:
                check_watch(attachment.caller, watch.first, watch.last)
            except AccessDenied as denied:
                return denied.code, str(denied)
        return None

    def _turn_away(self, attachment: ClientStream, rejection: wire.Rejection) -> None:
        """The greeting is refused: say so, and end the stream."""
        attachment.put_rejection(rejection)
        attachment.ended = True
        attachment.wake()

    def _open(self, attachment: ClientStream, nonce: bytes) -> None:
        self._openings.open(attachment, nonce)

    def implausible(self, session: int) -> str:
        """Why no replica can have opened a session of that id, as far as this one can tell; empty when one may have.

        A plausible one that is unknown is answered so through the log: nothing is executed for it.
        """
        return "" if session <= kv.REVISION_MAX else f"session {session} is beyond the last id there can be"

    def _bind(self, attachment: ClientStream, session: int) -> None:
        other = self.by_session.get(session)
        if other is not None and other is not attachment:
            self._close(other, wire.Code.UNAVAILABLE, "the session was attached by another stream")
            self.writes.forget(other)
        attachment.session = session
        self.by_session[session] = attachment
        self._welcome(attachment)

    def _welcome(self, attachment: ClientStream) -> None:
        welcome = self._engine.describe()
        welcome.session = attachment.session
        attachment.put_welcome(welcome)
        self._metrics.sessions_opened += 1
        attachment.wake()

    def _goodbye(self, attachment: ClientStream) -> None:
        if attachment.session and self._engine.refusal(removing=True) is None:
            operations = batches.encode_operations([kv.CloseSession(attachment.session)])
            self._engine.propose_detached(operations, 1, lambda _outcome: None, system=True)
        attachment.ended = True
        attachment.wake()

    # ----------------------------------------------------------------------------------------------- internal

    def _close(self, attachment: ClientStream, code: wire.Code, message: str) -> None:
        attachment.put_closing(code, message)
        attachment.wake()

    def _close_slow(self, attachment: ClientStream, what: str) -> None:
        self._metrics.sessions_closed_slow += 1
        attachment.drop_answers()
        self._close(attachment, wire.Code.OVERLOADED, f"the client left {what}")
