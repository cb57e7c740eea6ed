"""The end of an epoch in protocols that are made of several logs.

Each log is a whole MultiPaxos, which could decide a seal and would then fall silent, while others still need it for
what they lack. So the epoch ends by a *last word* instead: a command like any other, which names the next
configuration. What shares a slot with it or stands behind it is executed nowhere, and its clients ask again. The logs
themselves go on until the replica leaves, so whoever lags is told as always.

A replica that has delivered everything before the last word stays for a moment, so that the others hear of the last
decisions from it, and then reports the seal. Who was too slow for that fetches the snapshot of those who have gone on.

`replica.consensus.composition.merged_logs` has one last word, since it has one order. `replica.consensus.logs` has one
in each log.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replica.consensus.handover.messages import decode_configuration, encode_configuration
from replica.consensus.interface import (
    Command,
    Configuration,
    ConfigurationError,
    Reason,
    Reconfigure,
    RejectRead,
    Sealed,
)
from replica.consensus.options import LogOptions
from replica.consensus.step import StepState

HEEDLESS: Final = "what stands behind the last word is executed"
BUGS: Final = {HEEDLESS: "how far a replica goes in the epoch depends on when it leaves"}
"""A mistake to be planted and found in every protocol that ends so, with what comes of it."""

LAST_WORD: Final = 1
"""The sequence by which the last word is told from other commands without operations."""

STAY_HEARTBEATS: Final = 2
"""So long a replica stays when it has reached the end."""

WISH_PAUSES: Final = 100
"""A change that could not be decided within so many times ``retransmit_s`` is wished for no more."""


def last_word(configuration: Configuration) -> Command:
    """The command that ends a log in favour of a configuration. No client sends one without operations."""
    return Command(encode_configuration(configuration), 0, LAST_WORD, 0)


def is_last_word(command: Command) -> bool:
    """Does the log end here?"""
    return not command.count and command.sequence == LAST_WORD


def following(commands: tuple[Command, ...]) -> Configuration | None:
    """What follows the epoch, if the log ends with this slot."""
    return next((decode_configuration(each.payload) for each in commands if is_last_word(each)), None)


def to_deliver(commands: tuple[Command, ...]) -> tuple[Command, ...]:
    """Of a slot, what clients have asked for; or the last word alone, where it is among that."""
    asked = tuple(each for each in commands if each.count)
    if len(asked) == len(commands):
        return commands
    return next(((each,) for each in commands if is_last_word(each)), asked)


class Ending:
    """One replica's part in it."""

    def __init__(self, core: StepState, options: LogOptions, validate: Callable[[Configuration], object]) -> None:
        """``validate`` raises `ConfigurationError` for a configuration that can't follow."""
        self._state = core
        self._options = options
        self._validate = validate
        self._token = 0
        self._wish: Command | None = None
        """The last word that an operator wants, until something is decided."""
        self._again_at = self._until = 0.0
        self._leaves_at = 0.0
        self.sealed: Sealed | None = None
        """Where the epoch ends, once everything before has been delivered here."""

    def on_reconfigure(self, event: Reconfigure) -> None:
        """An operator wants another configuration."""
        reason = self._objection(event.configuration)
        if reason:
            self._state.effects.refused_reads.append(RejectRead(event.token, reason))
            return
        self._token, self._wish = event.token, last_word(event.configuration)
        self._again_at = self._state.now
        self._until = self._state.now + WISH_PAUSES * self._options.retransmit_s

    def _objection(self, wanted: Configuration) -> str:
        if wanted.epoch != self._state.epoch + 1:
            return Reason.UNSUPPORTED
        if not self._state.voting:
            return Reason.NOT_LEADER
        if self._wish is not None or self.sealed is not None:
            return Reason.SEALED
        try:
            self._validate(wanted)
        except ConfigurationError:
            return Reason.UNSUPPORTED
        return ""

    def wish(self) -> Command | None:
        """The last word to be proposed now, for the first time or again: the first that is decided counts."""
        now = self._state.now
        if self._wish is None or self.sealed is not None or now < self._again_at:
            return None
        self._again_at = now + self._options.retransmit_s
        if now >= self._until:
            self._state.effects.refused_reads.append(RejectRead(self._token, Reason.LOST, False))
            self._wish = None
        return self._wish

    def reached(self, sealed: Sealed) -> None:
        """Everything before the end has been delivered here."""
        if self.sealed is None:
            self.sealed = sealed
            self._leaves_at = self._state.now + (
                STAY_HEARTBEATS * self._options.heartbeat_s if self._state.others else 0
            )

    def settle(self) -> None:
        """The turn ends: leave, if it is time."""
        if self.sealed is not None and self._state.now >= self._leaves_at:
            self._state.effects.sealed = self.sealed

    def went_back(self) -> None:
        """The state was replaced by that of another, which may not have come so far."""
        self.sealed = None
