"""The calling side of the peer handshake: what a replica concludes from its peers' answers.

A newly formatted replica does not vote until enough peers have recorded its disk
(`replica.consensus.membership.admissions_needed`), and that fact is durable. If it later returns with a wiped disk, at
least one peer that it needs refuses it.
"""

from __future__ import annotations

from enum import Enum, auto

from replica.consensus.interface import Configuration, ReplicaId
from replica.consensus.membership import admissions_needed
from replica.driver.protocol_driver import ProtocolDriver

from .handshake import HandshakeValidator, RefusalCode


class RefusalOutcome(Enum):
    """What a peer's refusal means for this replica. The last three stop it for good."""

    RETRY = auto()
    FOREIGN_PEER = auto()
    """Another disk answers at the member's address, so the refusal says nothing."""
    REMOVED = auto()
    ROLLED_BACK = auto()
    WRONG_IDENTITY = auto()


class Admission:
    """The answers that one process has received to its handshakes."""

    def __init__(self, validator: HandshakeValidator) -> None:
        self._validator = validator
        self.accepted_by: set[ReplicaId] = set()
        """The peers that have durably recorded this disk and this start."""
        self._admitting = False

    def on_accepted(self, peer: ReplicaId) -> None:
        """Note that a peer has accepted this process's handshake."""
        self.accepted_by.add(peer)

    def is_recognized(self, configuration: Configuration) -> bool:
        """Return True if a peer has accepted this start, or there are no peers."""
        return bool(self.accepted_by) or len(configuration.members) == 1

    def begin(self, configuration: Configuration, *, admitted: bool) -> bool:
        """Return True, once, when the host must commit the admission and then post `Admitted`.

        Call it after `on_accepted` and in each new epoch. ``admitted`` says that the disk records an admission already.
        """
        members = configuration.replicas
        if admitted or self._admitting or len(self.accepted_by.intersection(members)) < admissions_needed(len(members)):
            return False
        self._admitting = True
        return True

    def on_refused(
        self, driver: ProtocolDriver | None, peer: ReplicaId, code: RefusalCode, *, epoch: int, disk: str
    ) -> RefusalOutcome:
        """Interpret the refusal of a handshake sent in ``epoch``. ``disk`` is the peer's, if it named one."""
        if disk and not self._validator.is_recorded_disk(peer, disk):
            return RefusalOutcome.FOREIGN_PEER  # or a reassigned address would stop every replica that still dials it
        if code is RefusalCode.WENT_BACK:
            return RefusalOutcome.ROLLED_BACK
        if code in {RefusalCode.DIFFERENT_DISK, RefusalCode.WRONG_CLUSTER}:
            return RefusalOutcome.WRONG_IDENTITY
        # A refusal from another epoch may date from when this replica was a learner. After a seal, the replica stops by
        # itself once the next configuration is durable, which an operator's request may be waiting for.
        current = driver is not None and driver.sealed is None and epoch == driver.epoch
        return RefusalOutcome.REMOVED if current and code is RefusalCode.NOT_A_MEMBER else RefusalOutcome.RETRY
