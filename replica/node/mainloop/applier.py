"""What the protocol has decided, carried out: applied to the state, and told to whoever waits for it."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from time import perf_counter
from typing import TypeAlias

from replica.consensus.interface import (
    Answer,
    Command,
    Deliver,
    Footprint,
    Install,
    Reject,
    Sealed,
    SnapshotWish,
)
from replica.driver.protocol_driver import StepResult
from replica.kv.machine import StateMachine
from replica.kv.outcomes import Outcome
from replica.kv.steps import Steps
from replica.node.clients.descriptions import describe_command
from replica.node.clients.sessions import Sessions
from replica.node.peers.learners import Learners
from replica.node.slices import SLICE_COST
from replica.node.state import Machine
from replica.node.telemetry.lag import LagMonitor
from replica.node.telemetry.stages import StageTracer

from .read_grants import ReadGrants

__all__ = ["ResultCallback", "Applier"]

ResultCallback: TypeAlias = Callable[[bytes | Reject], None]
"""Told the results of operations, or their refusal."""


class Applier:
    """The outcomes of one loop's turns, in their order."""

    def __init__(
        self,
        *,
        machine: Machine,
        sessions: Sessions,
        grants: ReadGrants,
        stages: StageTracer,
        lag: LagMonitor,
        detached_base: int,
    ) -> None:
        self.machine = machine
        self.waiting: deque[StepResult] = deque()
        """Outcomes that are not carried out yet."""
        self.paused = False
        """The slice's budget ran out. The first of `waiting` is partly applied, and `carry_out` has to be called
        again."""
        self.holds = 0
        """While this is above 0, no new position begins."""
        self.backlog_bytes = 0
        """Payloads that were decided behind a paused apply."""
        self.detached: dict[int, ResultCallback] = {}
        """Who waits for commands outside any session."""
        self.marks: dict[bytes, Callable[[], None]] = {}
        """What is to be called right after the position of a command is applied, by its payload; once."""
        self.teaching: Learners | None = None
        """Told what a turn has applied, while anybody is taught."""
        self.on_sealed: Callable[[Sealed], None]
        self.on_snapshot_wish: Callable[[SnapshotWish], None]
        self._sessions = sessions
        self._writes = sessions.writes
        self._grants = grants
        self._stages = stages
        self._lag = lag
        self._budget = 0
        self._delivered = 0
        """Deliveries of the first of `waiting` that are applied."""
        self._steps: Steps[None] | None = None
        """The position that is partly applied."""
        self._outcomes: list[Outcome] = []
        self._backlog: dict[int, int] = {}
        self._commands: Sequence[Command] = ()
        """Those of the last position, for the log."""
        self._detached_base = detached_base
        self._detached_count = 0
        self._followed = False
        """The command whose stages are followed was among what was applied."""

    def detach(self, payload: bytes, count: int, done: ResultCallback, footprint: Footprint | None) -> Command:
        """A command outside any session, whose results ``done`` is told."""
        token = self._detached_base + (self._detached_count & 0xFFFF_FFFF)  # higher bits are another incarnation's
        self._detached_count += 1
        self.detached[token] = done
        return Command(payload, 0, token, count, footprint)

    @property
    def inside_position(self) -> bool:
        """Whether a position is partly applied: the state may be read, but not checkpointed."""
        return self._steps is not None

    def add_to_backlog(self, turn: StepResult) -> None:
        """Count the payloads of a turn that joins `waiting` behind a paused apply."""
        size = sum([len(command.payload) for deliver in turn.deliveries for command in deliver.commands])
        self._backlog[id(turn)] = size
        self.backlog_bytes += size

    def carry_out(self) -> int:
        """Apply and answer what waits, for one slice; returns the number of operations applied."""
        waiting = self.waiting
        grants = self._grants
        applied = 0
        stages = self._stages
        began = perf_counter()
        self._budget, self.paused = SLICE_COST, False
        while waiting:
            turn = waiting.popleft()
            if turn.installs:
                self._install(turn.installs)
                applied += len(turn.installs)
            if turn.deliveries:
                applied += self._apply(turn.deliveries)
                if self.paused:
                    waiting.appendleft(turn)
                    break
            if self._backlog:
                self.backlog_bytes -= self._backlog.pop(id(turn), 0)
            if turn.answers:
                applied += self._hand_out(turn.answers)
            for refused in turn.rejections:
                self.reject(refused)
            for refused_read in turn.refused_reads:
                grants.refuse(refused_read)
            for grant in turn.reads:
                grants.granted.append((grant.frontier, grant.token))
            if turn.snapshot_request is not None:
                self.on_snapshot_wish(turn.snapshot_request)
            if turn.sealed is not None:
                self.on_sealed(turn.sealed)
        if self._commands:
            self._lag.slice_ended(SLICE_COST - self._budget, perf_counter() - began, self._describe)
            self._commands = ()
        if grants.granted:
            grants.answer(self.machine)
        self._sessions.flush()
        if self._followed:
            self._followed = False
            stages.answered(began, perf_counter())
        return applied

    def _install(self, installs: list[Install]) -> None:
        """Replace objects by what peers have exported."""
        raise AssertionError("a protocol with one order for all commands has no objects")

    def _hand_out(self, answers: list[Answer]) -> int:
        """Hand out what the protocol has answered by itself; returns the number of operations."""
        raise AssertionError("a protocol with an order of commands does not answer them itself")

    def _apply(self, deliveries: list[Deliver]) -> int:
        """Apply the deliveries that are left, or set `paused`."""
        machine = self.machine
        assert isinstance(machine, StateMachine), "this is for protocols with one order"
        meter, outcomes = machine.history.meter, self._outcomes
        meter.take()  # what was metered since the last slice is not this one's
        applied = 0
        for index in range(self._delivered, len(deliveries)):
            deliver, steps = deliveries[index], self._steps
            if steps is None:
                if self._budget <= 0 or self.holds:
                    self._delivered, self.paused = index, True
                    return applied
                if self.teaching is not None and self.teaching.given:
                    self.teaching.delivered((deliver,))
                steps = machine.apply_steps(deliver.position, deliver.commands, outcomes)
            self._commands = deliver.commands
            for cost in steps:
                self._budget -= cost
                if self._budget <= 0:
                    self._delivered, self._steps, self.paused = index, steps, True
                    return applied + self._answer(outcomes)
            self._steps = None
            self._budget -= meter.take() + 1
            applied += self._answer(outcomes)
            if self.marks:
                self._meet_marks(deliver)
        self._delivered = 0
        return applied

    def _answer(self, outcomes: list[Outcome]) -> int:
        """Hand the outcomes to the clients that wait here, and empty the list. Returns the number of operations."""
        attached, detached, stages = self._sessions.by_session, self.detached, self._stages
        applied = 0
        for outcome in outcomes:
            applied += outcome.count
            session = outcome.session
            if session:
                if outcome.sequence == stages.sequence and session == stages.session:
                    self._followed = True
                if session in attached:
                    self._writes.answer(outcome)
            else:
                done = detached.pop(outcome.sequence, None) if detached else None
                if done is not None:
                    done(outcome.encoded())
        outcomes.clear()
        return applied

    def _describe(self) -> str:
        return describe_command(max((command.payload for command in self._commands), key=len))

    def _meet_marks(self, deliver: Deliver) -> None:
        for command in deliver.commands:
            met = self.marks.pop(command.payload, None)
            if met is not None:
                met()

    def reject(self, refused: Reject) -> None:
        """A command is refused."""
        command = refused.command
        if command.session:
            if command.sequence == self._stages.sequence and command.session == self._stages.session:
                self._stages.lose()
            self._writes.reject(refused)
            return
        done = self.detached.pop(command.sequence, None)
        if done is not None:
            done(refused)

    def lose_detached(self, reason: str) -> None:
        """What was proposed outside sessions and is still open will not be answered here."""
        detached, self.detached = self.detached, {}
        for token, done in detached.items():
            done(Reject(Command(b"", 0, token), reason, False))
