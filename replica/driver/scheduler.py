"""The scheduler: decides when a replica steps its protocol, commits, applies, sends and answers reads.

Rules of this file: everything that affects those decisions is here, and nothing here reads a clock, performs I/O or
calls the event loop. The *host* (the node on asyncio, the simulator in virtual time) reports an event by calling a
method, and executes the returned `Action` list in order. An action's documentation names the call that it obliges the
host to make, which returns further actions.

Theory of operation
-------------------

An *iteration* takes the queued input, steps the protocol once, and has up to three kinds of output:

    input -> STEP -+-> SEND      messages that do not depend on the disk: first, so that peers sync in parallel
                   +-> COMMIT -> durable -> SEND the messages that waited for it, and step with `Persisted`
                   +-> APPLY     decisions, then the reads and rejections queued behind them -> FLUSH

Five small state machines track what is outstanding. Each has at most one live callback in the host.

`Mode`: whether the protocol may step. Quiescing and suspending are independent (`_MODE_TRANSITIONS`). Commits and
applies continue in every mode but HALTED, which is final.

`Callback`, once each for the iteration, the inline commit and the flush: IDLE -> SCHEDULED -> IDLE. Input that arrives
while an iteration is SCHEDULED joins it. An iteration waits for a SCHEDULED commit, so that its input shares the next.

`Applying`:

    IDLE --decisions, and a local client waits or no peer does--------------> RUNNING
    IDLE --decisions, and only a peer waits--> DEFERRED
    DEFERRED --after the commit: something waits, or the batch is large--> SCHEDULED --> RUNNING
    DEFERRED --deferral timer, replica idle---------------------------------> RUNNING
    DEFERRED --deferral timer, a vote is pending--> OVERDUE --after its commit--> SCHEDULED
    RUNNING --queue empty--> IDLE            RUNNING --budget spent--> SLICING --next callback--> RUNNING

`Deferral`: the timer that bounds all deferred work, namely applies, surplus votes and `Persisted` events that delay no
reply. IDLE -> SET -> (an iteration runs) STEPPED -> IDLE. If it fires while SET, no iteration came by itself, so it
forces one.

With batching off, which is for experiments, an iteration takes one message, command or read. The three kinds take
turns, so that none starves. Each then has its own step, messages and commit.

Invariants:

1. A group is reported to the driver only after the host has reported it durable. Dependent messages, and replies that
   count this replica's vote, therefore follow the fsync.
2. Step results leave the `ApplyQueue` in order, and a read is answered only once the state covers its frontier.
   Deferring an apply can delay a read, but never make it stale.
3. Deferred work always has the deferral timer or a callback pending.
4. A protocol without a total order may read the state when it steps, so all its decisions are applied before a step.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from math import inf
from typing import Any, Final, NamedTuple

from replica.consensus.interface import Admitted, Event, Proposed, Send, Write
from replica.consensus.links import LARGE_BYTES

from .actions import (
    APPLY,
    COMMIT,
    FLUSH,
    SCHEDULE_APPLY,
    SCHEDULE_COMMIT,
    SCHEDULE_FLUSH,
    SCHEDULE_ITERATION,
    SCHEDULE_PREPARE,
    SCHEDULE_SLICE,
    SEND,
    SET_DEFERRAL_TIMER,
    SET_PROTOCOL_TIMER,
    STEP,
    STEP_PERSISTED,
    Action,
)
from .apply_queue import ApplyQueue
from .backpressure import PROPOSAL_SHARE, UNSYNCED_BYTES_MAX, Backpressure
from .inbox import Inbox
from .manifest import SnapshotManifest
from .protocol_driver import ProtocolDriver, StepResult

__all__ = ["Applying", "Callback", "Deferral", "Mode", "Probes", "Scheduler", "SchedulerLimits"]

DEFERRAL_S: Final = 0.005
"""The usual delay of work that no client waits for, which is then batched: applying other replicas' commands, and
processing surplus votes. Followers learn of decisions while the next votes are in flight, and on few cores applying
them at once would take the CPU from the leader that counts those votes. The host may choose a longer delay.
"""

EAGER_APPLY_OPERATIONS: Final = 32
"""A batch of this size is applied right after the vote is sent, while the response travels. Deferring it would delay a
later vote.
"""

ITERATION_TARGET_S: Final = 0.02
"""A longer iteration (excluding syncs) shrinks the next ones, because heartbeats go out between iterations."""

ITERATION_OPERATIONS_MIN: Final = 256
"""Lower bound on the adaptive limit of operations per iteration."""

Mode = enum.Enum("Mode", "RUNNING QUIESCED SUSPENDED QUIESCED_AND_SUSPENDED HALTED")
Callback = enum.Enum("Callback", "IDLE SCHEDULED")
Applying = enum.Enum("Applying", "IDLE DEFERRED OVERDUE SCHEDULED RUNNING SLICING")
Deferral = enum.Enum("Deferral", "IDLE SET STEPPED")
Input = enum.Enum("Input", "MESSAGE COMMAND READ")

# Python 3.11 looks an enum's member up four times slower than a global, and every put passes here.
_RUNNING, _HALTED = Mode.RUNNING, Mode.HALTED
_IDLE, _SCHEDULED = Callback.IDLE, Callback.SCHEDULED
_APPLIED, _DEFERRED, _OVERDUE = Applying.IDLE, Applying.DEFERRED, Applying.OVERDUE
_APPLY_SCHEDULED, _APPLYING, _SLICING = Applying.SCHEDULED, Applying.RUNNING, Applying.SLICING
_TIMER_IDLE, _TIMER_SET, _TIMER_STEPPED = Deferral.IDLE, Deferral.SET, Deferral.STEPPED

_MODE_TRANSITIONS: Final = {
    "quiesce": {Mode.RUNNING: Mode.QUIESCED, Mode.SUSPENDED: Mode.QUIESCED_AND_SUSPENDED},
    "resume": {Mode.QUIESCED: Mode.RUNNING, Mode.QUIESCED_AND_SUSPENDED: Mode.SUSPENDED},
    "suspend": {Mode.RUNNING: Mode.SUSPENDED, Mode.QUIESCED: Mode.QUIESCED_AND_SUSPENDED},
    "unsuspend": {Mode.SUSPENDED: Mode.RUNNING, Mode.QUIESCED_AND_SUSPENDED: Mode.QUIESCED},
}
"""The next mode, by event and current mode. In a mode that is not listed, the event changes nothing."""

_UNPLANNED: Final = (Applying.DEFERRED, Applying.OVERDUE)
_SUSPENDED: Final = (Mode.SUSPENDED, Mode.QUIESCED_AND_SUSPENDED)
_QUIESCED: Final = (Mode.QUIESCED, Mode.QUIESCED_AND_SUSPENDED)


class SchedulerLimits(NamedTuple):
    """Bounds on one iteration, and on the work that may wait."""

    events_max: int
    operations_max: int
    backlog_bytes_max: int
    """Backpressure: no iteration runs while more than this waits behind a sliced apply."""
    eager_apply_operations: int = EAGER_APPLY_OPERATIONS
    unsynced_bytes_max: int = UNSYNCED_BYTES_MAX
    batching: bool = True
    """If False, an iteration takes one message, command or read."""


class Probes(NamedTuple):
    """Side-effect-free queries about the host, which are evaluated only when a decision depends on them."""

    has_local_writes: Callable[[], object]
    """True if a local client waits for the result of a write."""
    has_observers: Callable[[], object]
    """True if anything else waits for the state to advance, such as a watch."""
    commits_inline: Callable[[], object]
    """True if a commit blocks the event loop, and False if a writer thread performs it."""


class Scheduler:
    """The scheduling state of one replica process. Every event method returns the actions to execute, in order."""

    def __init__(self, driver: ProtocolDriver, queue: ApplyQueue, limits: SchedulerLimits, probes: Probes) -> None:
        self.inbox = Inbox()
        self.backpressure = Backpressure(self.inbox, queue, limits.unsynced_bytes_max)
        driver.disk.proposal_bytes_max = int(limits.unsynced_bytes_max * PROPOSAL_SHARE)
        self.mode = _RUNNING
        self.iteration = self.commit = self.flush = _IDLE
        self.applying = _APPLIED
        self.deferral = _TIMER_IDLE
        self.timer_at = inf
        """When the protocol timer fires, on the host's clock; infinite if it is not set."""
        self.events = self.operations = self.group = 0
        """The last iteration's number of events, its proposed operations, and its write group or 0."""
        self._driver = driver
        self._full_links = driver.links.full
        self._stepped_at = 0.0
        self._queue = queue
        self._grants = queue.grants
        self._limits = limits
        self._has_local_writes, self._has_observers, self._commits_inline = probes
        self._applies_before_steps = not driver.capabilities.total_order
        self._operations_budget = limits.operations_max
        self._input_order = list(Input)
        """Without batching: the kinds of input, the least recently served first."""
        self._sends: list[Send] = []
        self._writes: list[Write] = []
        self._uncommitted_group = 0
        self._on_durable: list[Callable[[], None]] = []
        self._durable_group = 0

    @property
    def busy(self) -> bool:
        """Whether an iteration or a commit is scheduled."""
        return self.iteration is _SCHEDULED or self.commit is _SCHEDULED

    def is_drained(self, *, applies: bool) -> bool:
        """Return True if all writes have been submitted and, with ``applies``, all decisions applied."""
        unapplied = (applies or self._applies_before_steps) and self._queue.waiting
        return not (self._uncommitted_group or self._on_durable or unapplied)

    # ------------------------------------------------------------------------------------------------------------ input

    def wake(self) -> list[Action]:
        """Commands, reads or control events were queued, which never linger."""
        if self.iteration is _SCHEDULED:
            return []
        self.iteration = _SCHEDULED
        return [SCHEDULE_ITERATION]

    def on_messages(self, sender: int, messages: list[Any], size: int = 0) -> list[Action]:
        """A peer's messages of the current epoch have arrived, in sending order, in a frame of ``size`` bytes."""
        if self.mode is not _RUNNING and self.mode is not Mode.QUIESCED:
            return []  # dropped, as if the link were down
        inbox = self.inbox
        inbox.received.append((sender, messages, size))
        inbox.received_bytes += size
        inbox.received_count += len(messages)
        if self.iteration is _SCHEDULED:
            return []
        if self._driver.can_wait(messages) and not self._is_apply_awaited():
            return self._defer()
        self.iteration = _SCHEDULED
        return [SCHEDULE_ITERATION]

    def on_host_writes(self, writes: Sequence[Write], on_durable: Callable[[], None]) -> list[Action]:
        """The host has writes of its own to commit, in order with the protocol's."""
        self._writes = [*self._writes, *writes]
        self._on_durable.append(on_durable)
        return [] if self.mode is _HALTED else self._request_commit()

    # ------------------------------------------------------------------------------------------------------- iterations

    def start(self, now: float) -> list[Action]:
        """Start the protocol."""
        return self._dispatch(self._driver.start(now))

    def prepare_switch(self) -> list[Action]:
        """Apply what the protocol must see in the state when `switch` steps it."""
        return self._apply_now() if self._applies_before_steps and self._queue.waiting else []

    def switch(self, now: float, manifest: SnapshotManifest, *, installed: bool) -> list[Action]:
        """A manifest has become durable (`ProtocolDriver.switch`). Call `prepare_switch` first, or quiesce."""
        return self._dispatch(self._driver.switch(now, manifest, installed=installed))

    def on_iteration_due(self) -> list[Action]:
        """The callback of `Action.SCHEDULE_ITERATION`."""
        if self.mode is not _RUNNING or self._queue.backlog_bytes > self._limits.backlog_bytes_max:
            self.iteration = _IDLE  # `resume`, `unsuspend` or the next slice wakes the scheduler
            return []
        if self.commit is _SCHEDULED:
            return [SCHEDULE_ITERATION]
        self.iteration = _IDLE
        if self._applies_before_steps and self._queue.waiting:
            return [*self._apply_now(), STEP]
        return [STEP]

    def step(self, now: float) -> list[Action]:
        """Step the protocol with the queued input. After executing the actions, call `on_stepped`."""
        if self.deferral is _TIMER_SET:
            self.deferral = _TIMER_STEPPED
        self._stepped_at = now
        inbox, grants = self.inbox, self._grants
        if inbox.control and any(isinstance(event, Admitted) for event in inbox.control):
            # Later protocol instances must vote, even if a seal hides the event from the current one.
            self._driver.voting = True
        if self._limits.batching:
            operations_max = self._operations_budget if inbox.commands and self._may_propose() else 0
            events, self.operations = inbox.take(self._limits.events_max, operations_max)
            speculative = grants.incoming and grants.request(events, self._driver.footprints)
        else:
            events, self.operations, speculative = self._take_one()
        if inbox.taken_command_bytes >= LARGE_BYTES and self._driver.sealed is None:
            self._drop_retries(events, now)
        result = self._driver.step(now, events)
        self.events, self.group = len(events), result.group
        self.backpressure.on_step(result.group, self.events)
        return [SCHEDULE_PREPARE, *self._dispatch(result)] if speculative else self._dispatch(result)

    def _drop_retries(self, events: list[Event], now: float) -> None:
        """Remove the commands whose first attempt is still on its way. An iteration has one `Proposed`."""
        for index in reversed(range(len(events))):
            if isinstance(event := events[index], Proposed):
                commands = self._driver.retries.admit(event.commands, now)
                events[index : index + 1] = [Proposed(commands)] if commands else []
                return

    def _take_one(self) -> tuple[list[Event], int, bool]:
        """Take the control events and one input. Return the events, their operations, and whether to prepare a read."""
        inbox, grants = self.inbox, self._grants
        waiting = {
            Input.MESSAGE: inbox.received,
            Input.COMMAND: inbox.commands and self._may_propose(),
            Input.READ: grants.incoming,
        }
        kind = next((kind for kind in self._input_order if waiting[kind]), None)
        if kind is not None:
            self._input_order.remove(kind)
            self._input_order.append(kind)
        if kind is Input.MESSAGE:
            return inbox.take_message(), 0, False
        events, operations = inbox.take(0, int(kind is Input.COMMAND))
        return events, operations, kind is Input.READ and grants.request(events, self._driver.footprints, one=True)

    def on_stepped(self, seconds: float) -> list[Action]:
        """The iteration has ended, and took ``seconds``."""
        operations_max = self._limits.operations_max
        if seconds > ITERATION_TARGET_S:
            self._operations_budget = max(min(ITERATION_OPERATIONS_MIN, operations_max), self._operations_budget // 2)
        elif self._operations_budget < operations_max:
            self._operations_budget = min(self._operations_budget * 2, operations_max)
        inbox = self.inbox
        proposing = inbox.commands and self._may_propose()
        return self.wake() if inbox.received or proposing or self._grants.incoming or inbox.control else []

    def _may_propose(self) -> bool:
        """Return False if commands must wait for the disk or the links. A protocol that would reject them gets them."""
        congested = self._full_links and self._driver.is_congested(self._stepped_at)
        return not ((congested or self.backpressure.holds_commands) and self._driver.takes_commands())

    def _dispatch(self, result: StepResult) -> list[Action]:
        """Queue a step's output, and order its sending, committing and applying."""
        actions = []
        if result.sends:
            self._sends += result.sends
            actions.append(SEND)
        if result.group:
            self._uncommitted_group = result.group
            self._writes += result.writes
        if self._queue.add(result):
            if self._has_local_writes() or not (result.sends or self._uncommitted_group):
                actions += self._apply_now()  # the client works while the disk does
            elif self.applying is _APPLIED:
                self.applying = _DEFERRED  # a peer waits for the messages or the commit, which go first
        if self._uncommitted_group:
            actions += self._request_commit()
        elif self.applying in _UNPLANNED:
            actions += self._plan_apply()
        if (deadline := self._driver.next_deadline()) is not None and deadline < self.timer_at:
            self.timer_at = deadline
            actions.append(SET_PROTOCOL_TIMER)
        return actions

    def take_sends(self) -> list[Send]:
        """Return the messages of `Action.SEND`. A suspended replica drops those that a late sync releases."""
        sends, self._sends = self._sends, []
        return [] if self.mode in _SUSPENDED else sends

    # ---------------------------------------------------------------------------------------------------------- commits

    def _request_commit(self) -> list[Action]:
        if self.commit is _SCHEDULED:
            return []
        if not self._commits_inline():
            return [COMMIT]
        self.commit = _SCHEDULED  # the event loop writes this iteration's frames to the sockets first
        return [SCHEDULE_COMMIT]

    def on_commit_due(self) -> list[Action]:
        """The callback of `Action.SCHEDULE_COMMIT`."""
        self.commit = _IDLE
        return [COMMIT]

    def take_writes(self) -> tuple[int, list[Write], list[Callable[[], None]]]:
        """Return all pending writes for `Action.COMMIT`: their last group or 0, the writes, and the callbacks of
        `on_host_writes`. If there is neither a group nor a callback, an earlier commit has taken everything.
        """
        taken = self._uncommitted_group, self._writes, self._on_durable
        self._uncommitted_group, self._writes, self._on_durable = 0, [], []
        return taken

    def on_submitted(self, now: float, durable_group: int) -> list[Action]:
        """The writer has accepted the writes. ``durable_group`` is their group if it is already durable, or 0."""
        actions = self.on_durable(now, durable_group) if durable_group else []
        return actions + self._plan_apply() if self.applying in _UNPLANNED else actions

    def on_durable(self, now: float, group: int) -> list[Action]:
        """All groups up to ``group`` are durable."""
        self._durable_group = group
        if not self._applies_before_steps or self._driver.protocol.patient:
            return self.step_persisted(now)
        # The protocol is about to step. Its votes need not wait for that, or for earlier decisions to be applied.
        self._sends += self._driver.release(group)
        return [SEND] * bool(self._sends) + (self._apply_now() if self._queue.waiting else []) + [STEP_PERSISTED]

    def step_persisted(self, now: float) -> list[Action]:
        """Report the durable groups to the driver."""
        if self.backpressure.on_durable(self._durable_group) and self.inbox.commands:
            return self.step_persisted(now) + self.wake()
        result = self._driver.durable(now, self._durable_group, defer=True)
        if not self._driver.has_deferred_events:
            return self._dispatch(result)
        # The protocol has not stepped; only the messages that waited for the disk are released.
        if not result.sends:
            return self._defer()
        self._sends += result.sends
        return [SEND, *self._defer()]

    # --------------------------------------------------------------------------------------------------------- applying

    def _apply_now(self) -> list[Action]:
        if self.applying is _SLICING or self.applying is _APPLYING:
            return []  # the slice that is scheduled or running takes it
        self.applying = _APPLYING
        return [APPLY]

    def _plan_apply(self) -> list[Action]:
        """Choose when a deferred apply runs, once no commit is ahead of it."""
        applying = self.applying
        if self.commit is _SCHEDULED or applying not in _UNPLANNED:
            return []
        if (
            applying is _OVERDUE
            or self._is_apply_awaited()
            or self._queue.newest_operations() >= self._limits.eager_apply_operations
        ):
            self.applying = _APPLY_SCHEDULED
            return [SCHEDULE_APPLY]
        return self._defer()

    def _is_apply_awaited(self) -> bool:
        return bool(
            self._has_local_writes() or self.mode in _QUIESCED or self._has_observers() or self._queue.is_awaited()
        )

    def on_apply_due(self) -> list[Action]:
        """The callback of `Action.SCHEDULE_APPLY`. It is obsolete if a step has applied everything meanwhile."""
        return self._apply_now() if self.applying is _APPLY_SCHEDULED else []

    def on_slice_due(self) -> list[Action]:
        """The callback of `Action.SCHEDULE_SLICE`."""
        self.applying = _APPLYING
        # The slice may lift the backpressure that made `on_iteration_due` skip an iteration.
        return [APPLY, *self.wake()] if self._queue.backlog_bytes > self._limits.backlog_bytes_max else [APPLY]

    def on_applied(self, flushed: bool) -> list[Action]:
        """A slice has been applied. ``flushed`` is False if the state machine has deferred work."""
        if self._queue.waiting:
            self.applying, actions = _SLICING, [SCHEDULE_SLICE]
        else:
            self.applying, actions = _APPLIED, []
        if not flushed and self.flush is _IDLE:
            self.flush = _SCHEDULED  # behind the tasks that the slice has woken to send its responses
            actions.append(SCHEDULE_FLUSH)
        return actions

    def on_flush_due(self) -> list[Action]:
        """The callback of `Action.SCHEDULE_FLUSH`. Flushing yields to iterations and commits."""
        return [SCHEDULE_FLUSH] if self.busy else [FLUSH]

    def on_flushed(self, flushed: bool) -> list[Action]:
        """One piece of the state machine's deferred work is done. ``flushed`` is True if it was the last."""
        if flushed:
            self.flush = _IDLE
            return []
        return [SCHEDULE_FLUSH]

    # ----------------------------------------------------------------------------------------------------------- timers

    def _defer(self) -> list[Action]:
        if self.deferral is not _TIMER_IDLE:
            return []
        self.deferral = _TIMER_SET
        return [SET_DEFERRAL_TIMER]

    def on_deferral_timer(self) -> list[Action]:
        """The callback of `Action.SET_DEFERRAL_TIMER`."""
        stepped, self.deferral = self.deferral is _TIMER_STEPPED, _TIMER_IDLE
        unprocessed = bool(self.inbox.received) or self._driver.has_deferred_events
        if unprocessed and not stepped and self.mode is _RUNNING:
            return self.wake()  # the iteration also applies what is due
        # If iterations are running, the next may be imminent: wait once more. A stopped scheduler wakes on resuming.
        again = self._defer() if unprocessed and self.mode is _RUNNING else []
        if self.applying not in _UNPLANNED:
            return again
        if not self.busy:
            return self._apply_now() + again
        self.applying = _OVERDUE  # a pending vote goes first
        return again + self._defer()

    def on_protocol_timer(self, now: float) -> list[Action]:
        """The callback of `Action.SET_PROTOCOL_TIMER`. The deadline may have been postponed since it was set."""
        self.timer_at = inf
        deadline = self._driver.next_deadline()
        if deadline is None or self.mode is not _RUNNING:
            return []  # the iteration that follows `resume` or `unsuspend` sets it again
        if deadline <= now:
            return self.wake()
        self.timer_at = deadline
        return [SET_PROTOCOL_TIMER]

    # ------------------------------------------------------------------------------------------------------------ modes

    def quiesce(self) -> list[Action]:
        """Stop stepping until `resume`, and finish deferred applies. The host then waits for `is_drained`."""
        self._change_mode("quiesce")
        return self._plan_apply()

    def resume(self) -> list[Action]:
        """Continue after `quiesce`."""
        return self._change_mode("resume")

    def suspend(self) -> list[Action]:
        """Stop stepping until `unsuspend`, and drop peers' messages, as if this replica were partitioned."""
        self.inbox.drop_received()
        return self._change_mode("suspend")

    def unsuspend(self) -> list[Action]:
        """Continue after `suspend`."""
        return self._change_mode("unsuspend")

    def halt(self) -> None:
        """Stop permanently. The host cancels its timers, and reports no more callbacks."""
        self.mode = _HALTED

    def _change_mode(self, event: str) -> list[Action]:
        self.mode = _MODE_TRANSITIONS[event].get(self.mode, self.mode)
        self._driver.links.replicating = self.mode not in _SUSPENDED
        return self.wake() if self.mode is _RUNNING else []
