"""Planted bug in ending (sealing) an epoch, shared by the protocols that are composed of several logs."""

from typing import Final

from replica.consensus.planting import bug

from .merged_logs import MergedLogs

IGNORES_SEAL: Final = "what stands behind the last word is executed"
BUGS: Final = {IGNORES_SEAL: "how much of the epoch a replica executes depends on when it leaves"}


@bug(IGNORES_SEAL)
class DeliveryPastSeal(MergedLogs):
    def _deliver(self) -> None:
        if self._sealer.sealed is not None:
            self._deliver_up_to_seal()
        super()._deliver()
