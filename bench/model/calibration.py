"""What this build was measured to cost on a machine: the constants of its model."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from .errors import ModelError

__all__ = ["FORMAT", "Calibration", "RoundCosts", "StepCosts"]

FORMAT: Final = 3


class StepCosts(msgspec.Struct, frozen=True, kw_only=True):
    """Processor µs of a protocol's own steps: a turn with one operation, and each further command and operation."""

    leading_turn_us: float
    leading_command_us: float
    leading_operation_us: float
    following_turn_us: float
    following_command_us: float
    following_operation_us: float

    def leading_us(self, commands: float, operations: float) -> float:
        """Of a turn that proposes so many, at the replica that leads."""
        return (
            self.leading_turn_us
            + (commands - 1) * self.leading_command_us
            + (operations - 1) * self.leading_operation_us
        )

    def following_us(self, commands: float, operations: float) -> float:
        """The same at one that follows."""
        return (
            self.following_turn_us
            + (commands - 1) * self.following_command_us
            + (operations - 1) * self.following_operation_us
        )


class RoundCosts(msgspec.Struct, frozen=True, kw_only=True):
    """A frame to each of the others and their answers, between transports alone. Times in µs."""

    answered_us: tuple[float, ...]
    """When the first has answered, the second, ...; of synced rounds: and the own log is synced."""
    operation_us: float = 0.0
    """What each further operation of 128 bytes adds."""
    leading_us: float
    following_us: float
    """Processor time at the replica that asks, and at each that answers."""
    leading_operation_us: float = 0.0
    following_operation_us: float = 0.0
    """What each further operation of 128 bytes adds to it."""


class Calibration(msgspec.Struct, frozen=True, kw_only=True):
    """What the parts of this build cost on one machine. Times in µs, of one operation, command, frame or byte."""

    format: int = FORMAT
    created: str = ""
    machine: str = ""
    cores: int = 2
    passes: int = 1
    """Each constant is the median of so many."""
    spread: Mapping[str, float] = {}
    """Of constants by name: the largest pass less the smallest, over the median."""
    others_cores: float = 0.0
    """What other programs kept busy meanwhile."""
    value_bytes: int = 128
    """With which the times by operation were measured."""
    hop_us: float
    """From a message handed over to its receipt by an idle peer on loopback, without shaping."""
    frame_in_us: float
    frame_out_us: float
    """Processor time a frame, t_in and t_out, where frames follow one another."""
    byte_us: float
    """Processor time a byte that is sent and received, both ends together."""
    rounds: Mapping[str, RoundCosts] = {}
    synced_rounds: Mapping[str, RoundCosts] = {}
    """By the number of replicas; synced, of one replica as well: the commit of one log."""
    served_frame_us: float
    served_operation_us: float
    served_command_us: float
    """Latency with one replica that decides alone and syncs nothing: a batch, an operation in it, and what it is more
    where an operation is a command of its own."""
    synced_frame_us: float
    synced_operation_us: float
    """The same where it syncs."""
    client_frame_us: float
    client_operation_us: float
    """The client's own processor time of it."""
    node_frame_us: float
    node_operation_us: float
    node_command_us: float
    """The replica's."""
    apply_operation_us: float
    apply_command_us: float
    """The state machine with its share of the state's commits."""
    sync_us: float
    """A commit of one record to the log, synced, by itself: the mean."""
    unsynced_us: float
    log_operation_us: float
    """A commit without syncing, and each further operation in it."""
    loop_us: float = 0.0
    """Processor time of a replica's loop around one turn, beside frames, syncs and the protocol's steps."""
    busy_frame_us: float = 0.0
    busy_operation_us: float = 0.0
    """Processor time of client and replica together with as many others at work as there are cores; 0: as without."""
    steps: Mapping[str, StepCosts] = {}
    """By ``protocol/replicas``."""

    def contention(self, processes: int, operations: float) -> float:
        """How many times the processor time that work takes by itself it takes among so many processes."""
        if processes <= self.cores:
            return 1.0
        alone = self.client_frame_us + self.node_frame_us
        alone += operations * (self.client_operation_us + self.node_operation_us)
        busy = self.busy_frame_us + operations * self.busy_operation_us
        return max(1.0, busy / alone)

    def round_of(self, replicas: int, answers: int, operations: float, *, synced: bool) -> tuple[float, float, float]:
        """When so many of the others have answered, and the processor time of the asker and of one other; µs.

        For numbers of replicas that were not measured: the nearest, and a frame sent more or less.
        """
        given = self.synced_rounds if synced else self.rounds
        measured = {int(count): costs for count, costs in given.items() if replicas == 1 or int(count) > 1}
        if replicas == 1 and not synced:
            return 0.0, 0.0, 0.0
        if not measured:
            raise ModelError("calibration: it holds no rounds: calibrate again")
        nearest = min(measured, key=lambda count: (abs(count - replicas), count))
        costs, more = measured[nearest], (replicas - nearest) * self.frame_out_us
        answered = costs.answered_us[min(max(answers, 1), len(costs.answered_us)) - 1]
        answered += (operations - 1) * costs.operation_us
        leading = costs.leading_us + (operations - 1) * costs.leading_operation_us
        following = costs.following_us + (operations - 1) * costs.following_operation_us
        return max(self.hop_us, answered + more), max(self.frame_out_us, leading + more), following

    def steps_of(self, protocol: str, replicas: int) -> StepCosts:
        """Measured for that many replicas, or for the nearest number. Raises `ModelError`."""
        result = {
            int(name.rpartition("/")[2]): costs
            for name, costs in self.steps.items()
            if name.rpartition("/")[0] == protocol
        }
        if not result:
            known = ", ".join(sorted({name.rpartition("/")[0] for name in self.steps})) or "nothing"
            raise ModelError(f"protocol: {protocol!r} has not been calibrated (calibrated: {known})")
        return result[min(result, key=lambda count: (abs(count - replicas), count))]
