"""Applies the protocol's decisions to the state machine, in order and in time slices, and delivers the results."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from time import perf_counter
from typing import TypeAlias

from replica.consensus.interface import Answer, Command, Deliver, Footprint, Install, Reject
from replica.driver.protocol_driver import StepResult
from replica.kv.machine import StateMachine
from replica.kv.outcomes import Outcome
from replica.kv.steps import Steps
from replica.node.clients.descriptions import describe_command
from replica.node.clients.sessions import Sessions
from replica.node.peers.learners import Learners
from replica.node.slices import SLICE_COST
from replica.node.state import ReplicatedState
from replica.node.telemetry.lag import LagMonitor
from replica.node.telemetry.stages import StageTracer

from .interfaces import LoopHooks
from .read_grants import ReadGrants

__all__ = ["ResultCallback", "Applier"]

ResultCallback: TypeAlias = Callable[[bytes | Reject], None]
"""Receives the encoded results of operations, or their rejection."""


class Applier:
    """Processes the results of protocol steps, in order."""

    def __init__(
        self,
        *,
        state: ReplicatedState,
        learners: Learners,
        hooks: LoopHooks,
        sessions: Sessions,
        grants: ReadGrants,
        stages: StageTracer,
        lag: LagMonitor,
        detached_base: int,
    ) -> None:
        self.state = state
        self.waiting: deque[StepResult] = deque()
        """Step results that are not fully processed yet."""
        self.paused = False
        """The slice's budget ran out: the first of `waiting` is partly applied, and another slice is needed."""
        self.holds = 0
        """While this is positive, no new position is started."""
        self.backlog_bytes = 0
        """Size of the payloads that are queued behind a paused apply."""
        self.detached: dict[int, ResultCallback] = {}
        """Callbacks of commands outside any session, by sequence."""
        self.marks: dict[bytes, Callable[[], None]] = {}
        """One-shot callbacks to run right after a command's position is applied, by payload."""
        self._learners = learners
        self._hooks = hooks
        self._sessions = sessions
        self._writes = sessions.writes
        self._grants = grants
        self._stages = stages
        self._lag = lag
        self._budget = 0
        self._delivered = 0
        """Number of applied deliveries in the first of `waiting`."""
        self._steps: Steps[None] | None = None
        """The position that is partly applied."""
        self._outcomes: list[Outcome] = []
        self._backlog: dict[int, int] = {}
        self._commands: Sequence[Command] = ()
        """The commands of the last position, for the lag monitor."""
        self._detached_base = detached_base
        self._detached_count = 0
        self._traced = False
        """The traced command was applied in this slice."""

    def detach(self, payload: bytes, count: int, done: ResultCallback, footprint: Footprint | None) -> Command:
        """Create a command outside any session, whose results go to ``done``."""
        token = self._detached_base + (self._detached_count & 0xFFFF_FFFF)  # the higher bits identify the incarnation
        self._detached_count += 1
        self.detached[token] = done
        return Command(payload, 0, token, count, footprint)

    @property
    def inside_position(self) -> bool:
        """Whether a position is partly applied: the state may be read, but not checkpointed."""
        return self._steps is not None

    def add_to_backlog(self, result: StepResult) -> None:
        """Count the payloads of a step result that is queued behind a paused apply."""
        size = sum([len(command.payload) for deliver in result.deliveries for command in deliver.commands])
        self._backlog[id(result)] = size
        self.backlog_bytes += size

    def apply_slice(self) -> int:
        """Process waiting step results for one slice. Return the number of operations applied."""
        waiting = self.waiting
        grants = self._grants
        applied = 0
        stages = self._stages
        began = perf_counter()
        self._budget, self.paused = SLICE_COST, False
        while waiting:
            result = waiting.popleft()
            if result.installs:
                self._install(result.installs)
                applied += len(result.installs)
            if result.deliveries:
                applied += self._apply(result.deliveries)
                if self.paused:
                    waiting.appendleft(result)
                    break
            if self._backlog:
                self.backlog_bytes -= self._backlog.pop(id(result), 0)
            if result.answers:
                applied += self._deliver_answers(result.answers)
            for refused in result.rejections:
                self.reject(refused)
            for refused_read in result.refused_reads:
                grants.refuse(refused_read)
            for grant in result.reads:
                grants.granted.append((grant.frontier, grant.token))
            if result.snapshot_request is not None:
                self._hooks.on_snapshot_request(result.snapshot_request)
            if result.sealed is not None:
                self._hooks.on_sealed(result.sealed)
        if self._commands:
            self._lag.slice_ended(SLICE_COST - self._budget, perf_counter() - began, self._describe)
            self._commands = ()
        if grants.granted:
            grants.answer(self.state)
        self._sessions.flush()
        if self._traced:
            self._traced = False
            stages.answered(began, perf_counter())
        return applied

    def _install(self, installs: list[Install]) -> None:
        """Replace objects with the images that peers have exported."""
        raise AssertionError("a protocol with one order for all commands has no objects")

    def _deliver_answers(self, answers: list[Answer]) -> int:
        """Deliver results that the protocol computed itself. Return the number of operations."""
        raise AssertionError("a protocol with an order of commands does not answer them itself")

    def _apply(self, deliveries: list[Deliver]) -> int:
        """Apply the remaining deliveries, or set `paused` when the budget runs out."""
        machine: StateMachine = self.state.machine  # type: ignore[assignment]  # see `replica.node.engine`
        meter, outcomes = machine.history.meter, self._outcomes
        meter.take()  # discard cost from outside this slice
        applied = 0
        for index in range(self._delivered, len(deliveries)):
            deliver, steps = deliveries[index], self._steps
            if steps is None:
                if self._budget <= 0 or self.holds:
                    self._delivered, self.paused = index, True
                    return applied
                if self._learners.feeds:
                    self._learners.delivered((deliver,))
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
                self._fire_marks(deliver)
        self._delivered = 0
        return applied

    def _answer(self, outcomes: list[Outcome]) -> int:
        """Deliver the outcomes to local clients, and clear the list. Return the number of operations."""
        attached, detached, stages = self._sessions.by_session, self.detached, self._stages
        applied = 0
        for outcome in outcomes:
            applied += outcome.count
            session = outcome.session
            if session:
                if outcome.sequence == stages.sequence and session == stages.session:
                    self._traced = True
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

    def _fire_marks(self, deliver: Deliver) -> None:
        for command in deliver.commands:
            callback = self.marks.pop(command.payload, None)
            if callback is not None:
                callback()

    def reject(self, refused: Reject) -> None:
        """Report a command's rejection to its submitter."""
        command = refused.command
        if command.session:
            if command.sequence == self._stages.sequence and command.session == self._stages.session:
                self._stages.abandon()
            self._writes.reject(refused)
            return
        done = self.detached.pop(command.sequence, None)
        if done is not None:
            done(refused)

    def fail_detached(self, reason: str) -> None:
        """Fail all pending commands outside sessions with an unknown outcome."""
        detached, self.detached = self.detached, {}
        for token, done in detached.items():
            done(Reject(Command(b"", 0, token), reason, False))
