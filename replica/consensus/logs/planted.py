"""Planted bug for partitioned logs: commands after the epoch's final (seal) command are executed."""

from replica.consensus.composition.planted import IGNORES_SEAL
from replica.consensus.composition.sealing import sealed_configuration
from replica.consensus.interface import Command
from replica.consensus.planting import bug

from .protocol import PartitionedLogs


@bug(IGNORES_SEAL)
class DeliveryPastSeal(PartitionedLogs):
    def _has_ended(self, log: int, position: int, commands: tuple[Command, ...]) -> bool:
        return super()._has_ended(log, position, commands) and sealed_configuration(commands) is not None
