"""The choice of the next configuration: what an operator wishes for becomes a decree, or is refused."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replica.consensus.interface import (
    Configuration,
    ConfigurationError,
    Message,
    Reason,
    Reconfigure,
    RejectRead,
    ReplicaId,
)
from replica.consensus.quorums import Majority
from replica.consensus.step import StepState

from .decree import Decree
from .messages import MEMBERS, decode_configuration, encode_configuration

TIMER: Final = "succession"
"""The timer that is set while there is anything to do for the change of an epoch."""

REQUEST_INTERVALS_MAX: Final = 100
"""A change that could not be decided within so many pauses is wished for no more: whoever asked has been told so."""


class ConfigurationAgreement:
    """One replica's part in it."""

    def __init__(
        self,
        turn: StepState,
        configuration: Configuration,
        validate: Callable[[Configuration], object],
        *,
        pause_s: float,
    ) -> None:
        """``validate`` raises `ConfigurationError` for a configuration that can't work."""
        self._turn = turn
        self._configuration = configuration
        self._validate = validate
        self._pause_s = pause_s
        self._decree = Decree(turn, MEMBERS, Majority(configuration.replicas).phase1, pause_s=pause_s)
        self._until = 0.0
        self.successor: Configuration | None = None
        """What follows this epoch, once that is decided."""

    def restore(self) -> None:
        """Go on from the disk. Raises `CorruptRecord`."""
        self._decree.restore()
        self._look()

    @property
    def staying(self) -> frozenset[ReplicaId]:
        """The members of this epoch that are members of the next."""
        assert self.successor is not None
        return frozenset(self._configuration.replicas) & frozenset(self.successor.replicas)

    @property
    def proposing(self) -> bool:
        """Is a change wished for here that is not decided yet?"""
        return self._decree.proposing

    def on_reconfigure(self, event: Reconfigure) -> None:
        """An operator wants other members."""
        reason = self._objection(event.configuration)
        if reason:
            self._turn.effects.refused_reads.append(RejectRead(event.token, reason))
            return
        self._until = self._turn.now + REQUEST_INTERVALS_MAX * self._pause_s
        self._decree.propose(lambda _: encode_configuration(event.configuration))

    def _objection(self, wanted: Configuration) -> str:
        turn, present = self._turn, self._configuration
        if wanted.epoch != turn.epoch + 1 or wanted.protocol != present.protocol:
            return Reason.UNSUPPORTED
        if not set(present.replicas) & set(wanted.replicas):
            return Reason.UNSUPPORTED  # nobody would be there who knows what has been written
        if self.successor is not None or self.proposing:
            return Reason.SEALED
        if not turn.voting:
            return Reason.NOT_LEADER
        try:
            self._validate(wanted)
        except ConfigurationError:
            return Reason.UNSUPPORTED
        return ""

    def hear(self, sender: ReplicaId, message: Message) -> None:
        """A message about the decree."""
        self._decree.hear(sender, message)
        self._look()

    def repeat(self) -> None:
        """A pause has passed: tell what is decided, or give up what can't be."""
        self._decree.tell_all()
        if self.proposing and self._turn.now >= self._until:
            self._decree.give_up()

    def settle(self) -> None:
        """The turn ends."""
        self._decree.settle()
        self._look()

    def _look(self) -> None:
        if self.successor is None and self._decree.decided is not None:
            self.successor = decode_configuration(self._decree.decided)
