"""Agreement on the next configuration: validates a reconfiguration request and runs single-decree Paxos on it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replica.consensus.interface import (
    Configuration,
    ConfigurationError,
    Message,
    Reason,
    Reconfigure,
    RejectRequest,
    ReplicaId,
)
from replica.consensus.quorums import Majority
from replica.consensus.step import StepState

from .decree import Decree
from .messages import MEMBERS, decode_configuration, encode_configuration

TIMER: Final = "succession"
"""The timer that runs while a reconfiguration needs work."""

REQUEST_INTERVALS_MAX: Final = 100
"""A request that is undecided after this many intervals is abandoned; its caller has timed out by then."""


class ConfigurationAgreement:
    """One replica's part in choosing the next configuration."""

    def __init__(
        self,
        turn: StepState,
        configuration: Configuration,
        validate: Callable[[Configuration], object],
        *,
        pause_s: float,
    ) -> None:
        """``validate`` raises `ConfigurationError` for an invalid configuration. ``pause_s`` is the retry interval."""
        self._state = turn
        self._configuration = configuration
        self._validate = validate
        self._pause_s = pause_s
        self._decree = Decree(turn, MEMBERS, Majority(configuration.replicas).phase1, pause_s=pause_s)
        self._deadline = 0.0
        self.successor: Configuration | None = None
        """The next configuration, once it is decided."""

    def restore(self) -> None:
        """Load the decree from stable storage. Raises `CorruptRecord`."""
        self._decree.restore()
        self._load_decision()

    @property
    def staying(self) -> frozenset[ReplicaId]:
        """The members of this epoch that are members of the next."""
        assert self.successor is not None
        return frozenset(self._configuration.replicas) & frozenset(self.successor.replicas)

    @property
    def proposing(self) -> bool:
        """True while a change requested at this replica is undecided."""
        return self._decree.proposing

    def on_reconfigure(self, event: Reconfigure) -> None:
        """Propose the requested configuration, or reject the request."""
        reason = self._rejection_reason(event.configuration)
        if reason:
            self._state.effects.refused_reads.append(RejectRequest(event.token, reason))
            return
        self._deadline = self._state.now + REQUEST_INTERVALS_MAX * self._pause_s
        self._decree.propose(lambda _: encode_configuration(event.configuration))

    def _rejection_reason(self, wanted: Configuration) -> str:
        state, current = self._state, self._configuration
        if wanted.epoch != state.epoch + 1 or wanted.protocol != current.protocol:
            return Reason.UNSUPPORTED
        if not set(current.replicas) & set(wanted.replicas):
            return Reason.UNSUPPORTED  # no member would remain to hand over the state
        if self.successor is not None or self.proposing:
            return Reason.SEALED
        if not state.voting:
            return Reason.NOT_LEADER
        try:
            self._validate(wanted)
        except ConfigurationError:
            return Reason.UNSUPPORTED
        return ""

    def hear(self, sender: ReplicaId, message: Message) -> None:
        """Handle a message about the decree."""
        self._decree.hear(sender, message)
        self._load_decision()

    def repeat(self) -> None:
        """Rebroadcast the decision, or abandon a request that has timed out. Call once per interval."""
        self._decree.tell_all()
        if self.proposing and self._state.now >= self._deadline:
            self._decree.give_up()

    def settle(self) -> None:
        """Advance the decree at the end of a step."""
        self._decree.settle()
        self._load_decision()

    def _load_decision(self) -> None:
        if self.successor is None and self._decree.decided is not None:
            self.successor = decode_configuration(self._decree.decided)
