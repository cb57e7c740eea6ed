"""The protocol driver: steps a consensus protocol and turns its effects into writes, messages and timers.

A `ProtocolDriver` owns one protocol object at a time and enforces the contract of `replica.consensus.interface`. Its
*host*, the node or the simulator, performs the I/O, in the order that `replica.driver.scheduler` decides.

- **Write groups.** All writes of one step form one *group*, which is committed atomically. Groups are numbered from 1,
  committed in order and reported through `durable`. A host may commit several groups in one transaction and report only
  the last.
- **Persist before send.** A message that depends on a write names its *ticket*, and waits until that group is durable.
  Other messages are sent at once, before the sync starts.
- **Timers.** The host reads `next_deadline` and calls `step` when it is due.
- **Atomic snapshot switch.** `manifest_writes` returns the writes that install a new `SnapshotManifest` in one log
  commit. After that commit, `switch` notifies the protocol (same epoch) or starts a new protocol object (later epoch).
  Work in flight from the old epoch is dropped, because that epoch has ended.

One iteration of a host:

    result = driver.step(now, events)       # events in arrival order; due timers are added
    send result.sends                       # before the sync, so that peers sync in parallel
    commit result.writes as result.group    # inline or on the writer thread; a failure stops the replica
    handle driver.durable(now, group)       # held-back messages, and the protocol's response to Persisted

The host handles a `StepResult` in this order: installs, deliveries, answers, reads, rejections, the seal. A *seal* ends
the epoch and stops the protocol: the host takes a snapshot at the sealed frontier, commits the next manifest and calls
`switch`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import takewhile
from math import inf

import msgspec

from replica.consensus.frontiers import covers
from replica.consensus.interface import (
    FOLLOWER_READS_LEVEL,
    NO_TICKET,
    Admitted,
    Answer,
    Configuration,
    ConfigurationError,
    Context,
    Deliver,
    Discard,
    DiskHealth,
    Effects,
    Event,
    Frontier,
    GrantRead,
    Install,
    Message,
    Objects,
    PeerReset,
    Persisted,
    Proposed,
    Protocol,
    ProtocolSpec,
    Put,
    Randomness,
    ReadRequested,
    Reason,
    Reconfigure,
    Registers,
    Reject,
    RejectRequest,
    ReplicaId,
    Sealed,
    Send,
    SnapshotInstalled,
    SnapshotTaken,
    SnapshotWish,
    Stable,
    Status,
    Ticket,
    TimerFired,
    Write,
    base_feature_level,
    validate_configuration,
)
from replica.consensus.membership import quorums_of
from replica.consensus.notices import ElectionNotice
from replica.consensus.quorums import Quorums
from replica.consensus.timing import overridden_options

from .footprints import FootprintSource, with_footprints
from .link_monitor import LinkMonitor
from .manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from .retries import RetryFilter

LAST_KEY = b"\xff" * 32
"""Sorts after every key that a protocol may use."""


class StepResult(msgspec.Struct):
    """The work that one step gives the host. ``group`` is 0 if there is nothing to write."""

    group: int = 0
    writes: list[Write] = msgspec.field(default_factory=list)
    sends: list[Send] = msgspec.field(default_factory=list)
    deliveries: list[Deliver] = msgspec.field(default_factory=list)
    reads: list[GrantRead] = msgspec.field(default_factory=list)
    rejections: list[Reject] = msgspec.field(default_factory=list)
    refused_reads: list[RejectRequest] = msgspec.field(default_factory=list)
    sealed: Sealed | None = None
    snapshot_request: SnapshotWish | None = None
    installs: list[Install] = msgspec.field(default_factory=list)
    answers: list[Answer] = msgspec.field(default_factory=list)


class ProtocolDriver:
    """Drives one protocol object at a time. Has no clock, I/O or randomness of its own."""

    def __init__(
        self,
        find_protocol: Callable[[str], ProtocolSpec],
        *,
        replica: ReplicaId,
        manifest: SnapshotManifest,
        stable: Callable[[ProtocolSpec], Stable],
        randomness: Randomness,
        incarnation: int,
        applied: Frontier,
        voting: bool = True,
        registers: Registers | None = None,
        objects: Objects | None = None,
        timeout_overrides: Mapping[str, float] | None = None,
        feature_level: Callable[[], int] = base_feature_level,
        footprints: FootprintSource | None = None,
        batching: bool = True,
        links: LinkMonitor | None = None,
    ) -> None:
        """``stable`` builds a protocol's log reader; ``applied`` is the frontier of the recovered state.

        ``registers`` and ``objects`` are needed only by register and per-object protocols. ``timeout_overrides`` must
        fit the current epoch, and apply in each later one that they fit. Without ``batching``, a protocol's option
        ``batch_max`` is 1 at this replica. The host keeps ``links`` current. Raises `ConfigurationError`.
        """
        if timeout_overrides:
            overridden_options(
                find_protocol(manifest.configuration.protocol), manifest.configuration, timeout_overrides
            )
        self._timeout_overrides = timeout_overrides
        self._feature_level = feature_level
        self._batching = batching
        self._find_protocol = find_protocol
        self.replica = replica
        self._stable = stable
        self._randomness = randomness
        self._incarnation = incarnation
        self.voting = voting
        self._registers = registers
        self._objects = objects
        self._footprint_source = footprints
        self.manifest = manifest
        self.disk = DiskHealth()
        """Shared with every protocol object. The host sets `sync_s`, and `replica.driver.step_down` the rest."""
        self.links = links or LinkMonitor()
        self.retries = RetryFilter(self.links)
        self.on_notice: Callable[[ElectionNotice], None] = lambda _notice: None
        """A host that logs elections replaces this."""
        self._next_group = 1
        self._durable_group = 0
        self._build(applied)

    def _build(self, applied: Frontier) -> None:
        configuration = self.manifest.configuration
        self.epoch = configuration.epoch
        self.spec = self._find_protocol(configuration.protocol)
        if META_TABLE in self.spec.tables:
            raise ValueError(f"protocol {self.spec.name!r} declares the reserved table {META_TABLE!r}")
        options = validate_configuration(self.spec, configuration)
        self.timeouts_overridden = False
        if self._timeout_overrides:
            with suppress(ConfigurationError):  # a decided epoch must be entered; the node's health check reports this
                options = overridden_options(self.spec, configuration, self._timeout_overrides)
                self.timeouts_overridden = True
        if not self._batching and hasattr(options, "batch_max"):
            options = msgspec.structs.replace(options, batch_max=1)
        self.options = options
        self.capabilities = self.spec.offers(options)
        adds_footprints = self.capabilities.footprints and self.capabilities.total_order
        self.footprints = self._footprint_source if adds_footprints else None
        """None unless the protocol needs footprints that the host's commands lack."""
        self.protocol: Protocol = self.spec.create(
            Context(
                replica=self.replica,
                configuration=configuration,
                stable=self._stable(self.spec),
                randomness=self._randomness,
                incarnation=self._incarnation,
                applied=applied,
                base=self.manifest.base,
                snapshot=self.manifest.frontier,
                snapshot_mark=self.manifest.mark,
                voting=self.voting,
                registers=self._registers,
                objects=self._objects,
                disk=self.disk,
                feature_level=self._feature_level,
                batching=self._batching,
                links=self.links.health,
            ),
            options,
        )
        self._quorums: Quorums | None = None
        self.links.forget_messages()
        self.sealed: Sealed | None = None
        self._timers: dict[str, float] = {}
        self._deadline: float | None = None
        # Groups that are not durable yet, oldest first, each with its tickets.
        self._waiting: deque[tuple[int, list[Ticket]]] = deque()
        self._gated: dict[Ticket, list[Send]] = {}
        self._durable_ticket: Ticket = NO_TICKET
        self._deferred: list[Event] = []

    # ------------------------------------------------------------------------------------------------------ queries

    @property
    def configuration(self) -> Configuration:
        """The configuration of the current epoch."""
        return self.manifest.configuration

    @property
    def serves_follower_reads(self) -> bool:
        """Whether the protocol grants linearizable reads at this replica even if it does not lead."""
        return self.capabilities.follower_reads and self.voting and self._feature_level() >= FOLLOWER_READS_LEVEL

    @property
    def serves_follower_writes(self) -> bool:
        """Whether a client can stay at this replica for all its requests, although another one leads."""
        return self.capabilities.follower_writes and self.serves_follower_reads

    @property
    def has_deferred_events(self) -> bool:
        """Whether deferred `Persisted` events are waiting. If so, the host should schedule a step."""
        return bool(self._deferred) and self.sealed is None

    def can_wait(self, messages: Sequence[Message]) -> bool:
        """Return True if these messages need not trigger a step and can wait for a later one."""
        return self.sealed is None and all(map(self.protocol.can_wait, messages))

    def takes_commands(self) -> bool:
        """Return True if the protocol would now propose commands, or forward them to a leader."""
        status = self.status()
        return status.accepting or (self.serves_follower_writes and status.leader not in {None, self.replica})

    def is_congested(self, now: float) -> bool:
        """Return True if new commands should wait until the links to a quorum have capacity."""
        self._quorums = self._quorums or quorums_of(self.spec, self.configuration)
        return self.links.holds_commands(self.replica, self._quorums, now)

    @property
    def durable_group(self) -> int:
        """The last group that was reported durable."""
        return self._durable_group

    def next_deadline(self) -> float | None:
        """Return when the earliest timer is due, in seconds on the host's clock."""
        return self._deadline

    def status(self) -> Status:
        """Return the protocol's status."""
        return self.protocol.status()

    # ------------------------------------------------------------------------------------------------------------ steps

    def start(self, now: float) -> StepResult:
        """Start the protocol object; to be called once after construction. Raises `CorruptRecord`."""
        return self._collect(self.protocol.start(now), StepResult())

    def step(self, now: float, events: Sequence[Event]) -> StepResult:
        """Step the protocol with ``events``, followed by the timers that are due at ``now``."""
        if self.sealed is not None:
            return self._reject_while_sealed(events)
        if self._deadline is not None and self._deadline <= now:
            due = sorted((at, name) for name, at in self._timers.items() if at <= now)
            for _, name in due:
                del self._timers[name]
            self._deadline = min(self._timers.values(), default=None)
            events = [*events, *(TimerFired(name) for _, name in due)]
        if self._deferred:
            events = [*self._deferred, *events]
            self._deferred = []
        if not events:
            return StepResult()
        if self.footprints is not None:
            events = [with_footprints(event, self.footprints) for event in events]
        return self._collect(self.protocol.step(now, events), StepResult())

    def durable(self, now: float, group: int, *, defer: bool = False) -> StepResult:
        """Report that all groups up to `group` are durable, and release the messages that waited for them.

        With `defer`, the `Persisted` events are postponed to the start of the next step if the protocol says that this
        delays no reply (`Protocol.patient`). A group from an epoch that has since ended releases nothing.
        """
        if group <= self._durable_group:
            return StepResult()
        if group >= self._next_group:
            raise ValueError(f"group {group} was never issued")
        self._durable_group = group
        result = StepResult()
        events: list[Event] = []
        while self._waiting and self._waiting[0][0] <= group:
            _, tickets = self._waiting.popleft()
            for ticket in tickets:
                self._durable_ticket = ticket
                result.sends.extend(self._gated.pop(ticket, ()))
                events.append(Persisted(ticket))
        if not events or self.sealed is not None:
            return result
        self._deferred += events
        if defer and self.protocol.patient:
            return result
        events, self._deferred = self._deferred, []
        return self._collect(self.protocol.step(now, events), result)

    def release(self, group: int) -> list[Send]:
        """Take the messages that `durable` would release, so that the host can send them first."""
        waiting = takewhile(lambda each: each[0] <= group, self._waiting)
        return [send for _, tickets in waiting for ticket in tickets for send in self._gated.pop(ticket, ())]

    def on_refused(self, peer: ReplicaId, now: float) -> PeerReset | None:
        """Record that ``peer`` has no connection and refuses a new one. Return the event to post, if there is one."""
        health = self.links.health[peer]
        if health.refused_at > -inf:
            return None
        health.refused_at = now
        return PeerReset(peer) if self.protocol.uses_refusals and self.configuration.member(peer) else None

    def on_connected(self, peer: ReplicaId) -> None:
        """Record that a connection to or from ``peer`` has opened."""
        self.links.health[peer].refused_at = -inf

    def admit(self, now: float) -> StepResult:
        """Report that this replica's admission is durable, so that it may vote.

        A host that has other events for the same step sets `voting` and adds `Admitted` to them instead.
        """
        self.voting = True
        return self.step(now, [Admitted()])

    # ----------------------------------------------------------------------------------------------------- switching

    def manifest_at(self, frontier: Frontier, snapshot: str = "") -> SnapshotManifest:
        """Return the manifest for a local snapshot at ``frontier`` in the current epoch."""
        mark = self.protocol.snapshot_mark(frontier)
        return msgspec.structs.replace(self.manifest, frontier=frontier, snapshot=snapshot, mark=mark)

    def manifest_after_seal(self, snapshot: str) -> SnapshotManifest:
        """Return the next epoch's manifest, for a snapshot taken at the sealed frontier."""
        if self.sealed is None:
            raise ValueError("the epoch is not sealed")
        return SnapshotManifest(
            configuration=self.sealed.configuration,
            frontier=self.sealed.frontier,
            base=self.sealed.frontier,
            snapshot=snapshot,
            mark=self.sealed.mark,
        )

    def manifest_inheriting(self, configuration: Configuration, frontier: Frontier) -> SnapshotManifest:
        """Return a later epoch's manifest for a local snapshot, for protocols that keep their records across epochs."""
        return SnapshotManifest(configuration=configuration, frontier=frontier, base=frontier)

    def is_behind(self, manifest: SnapshotManifest, applied: Frontier) -> bool:
        """Return True if installing a peer's snapshot would advance this replica, whose state is at ``applied``."""
        if manifest.configuration.epoch != self.epoch:
            return manifest.configuration.epoch > self.epoch
        # With per-key ordering, a snapshot may be ahead for one object and behind for another. It must cover the local
        # snapshot, whose entries may be gone from the log.
        ahead = not covers(applied, manifest.frontier)
        return self.sealed is None and ahead and covers(manifest.frontier, self.manifest.frontier)

    def manifest_writes(self, manifest: SnapshotManifest) -> list[Write]:
        """Return the writes that make ``manifest`` current. They must be committed atomically.

        Entering a later epoch also discards the protocol's tables, whose records the seal has invalidated, unless the
        protocol keeps them across epochs.
        """
        writes: list[Write] = [Put(META_TABLE, MANIFEST_KEY, manifest)]
        if manifest.configuration.epoch != self.epoch and not self.spec.inherits:
            writes.extend(Discard(table, b"", LAST_KEY) for table in sorted(self.spec.tables))
        return writes

    def switch(self, now: float, manifest: SnapshotManifest, *, installed: bool) -> StepResult:
        """Switch to a durable ``manifest``. Raises `ConfigurationError`.

        ``installed`` is True if the state was replaced by a peer's snapshot, and False for a local snapshot. In the
        same epoch the protocol continues; in a later epoch a new protocol object starts. Groups may be in
        flight only at a local snapshot of the same epoch.
        """
        same_epoch = manifest.configuration.epoch == self.epoch
        if self._waiting and (installed or not same_epoch):
            raise ValueError("a group is in flight: report it durable before the switch")
        if manifest.configuration.epoch < self.epoch:
            raise ValueError(f"epoch {manifest.configuration.epoch} is behind the current epoch {self.epoch}")
        self.manifest = manifest
        if installed or not same_epoch:
            self.retries.pending.clear()  # they will not be delivered here
        if not same_epoch:
            self._build(manifest.frontier)
            return self.start(now)
        event: Event = SnapshotTaken(manifest.frontier)
        if installed:
            event = SnapshotInstalled(manifest.frontier, manifest.mark)
        return self.step(now, [event])

    # ------------------------------------------------------------------------------------------------------ internal

    def _collect(self, effects: Effects, result: StepResult) -> StepResult:
        try:
            persists = effects.persists
        except AttributeError:
            name = type(self.protocol).__qualname__
            raise TypeError(f"{name} returned {effects!r}, where its effects are wanted") from None
        if persists:
            group = self._next_group
            self._next_group += 1
            tickets = []
            for persist in persists:
                tickets.append(persist.ticket)
                result.writes.extend(persist.writes)
            self._waiting.append((group, tickets))
            result.group = group
        for send in effects.sends:
            if send.after <= self._durable_ticket:
                result.sends.append(send)
            else:
                self._gated.setdefault(send.after, []).append(send)
        if effects.timers:
            for name, at in effects.timers.items():
                if at is None:
                    self._timers.pop(name, None)
                else:
                    self._timers[name] = at
            self._deadline = min(self._timers.values(), default=None)
        if self.retries.pending:
            self.retries.on_effects(effects)
        for notice in effects.notices:
            self.on_notice(notice)
        # The lists need no copy: a result covers one step, and so far holds only released messages.
        result.installs = effects.installs
        result.deliveries = effects.deliveries
        result.answers = effects.answers
        result.reads = effects.reads
        result.rejections = effects.rejections
        result.refused_reads = effects.refused_reads
        if effects.sealed is not None:
            self.sealed = result.sealed = effects.sealed
            self._timers.clear()
            self._deadline = None
        result.snapshot_request = effects.snapshot_wish
        return result

    def _reject_while_sealed(self, events: Sequence[Event]) -> StepResult:
        """Reject proposals and reads between the seal and the switch. Rejections are definite, so clients retry."""
        result = StepResult()
        for event in events:
            if isinstance(event, Proposed):
                result.rejections.extend(Reject(command, Reason.SEALED, True) for command in event.commands)
            elif isinstance(event, ReadRequested | Reconfigure):
                result.refused_reads.append(RejectRequest(event.token, Reason.SEALED))
        return result
