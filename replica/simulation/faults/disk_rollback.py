"""The disk rollback fault: copy a running replica's disk, and later restore the outdated copy.

The copy is restored only after every peer has recorded progress that it lacks, so the peers can detect the rollback
(`replica.simulation.server.rollback_check`), and the run fails if an acknowledged write is lost.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from replica.simulation.environment.network import Network
from replica.simulation.environment.world import World
from replica.simulation.server.host import Host


class DiskRollback:
    """One rollback of one disk.

    The lost writes matter most if a minority misses decisions that this replica voted for, and the other voters are
    down when the copy is restored.
    """

    def __init__(
        self,
        world: World,
        network: Network,
        host: Host,
        others: Sequence[Host],
        *,
        unit_s: float,
        healed: Callable[[], bool],
    ) -> None:
        """``healed`` returns True once no more faults may be injected."""
        self.host = host
        self.copy = host.disk.copy()
        self._world = world
        self._network = network
        minority = len(others) // 2
        self._missing, self._present = others[:minority], others[minority:]
        self._unit_s = unit_s
        self._healed = healed
        self._cut: list[tuple[int, int]] = []

    def begin(self, seconds: float, *, missed: float) -> None:
        """Partition a minority for the last part of the next ``seconds``, from the fraction ``missed`` on."""
        if missed:
            self._world.after(seconds * missed, self._cut_off)
            self._world.after(seconds + self._unit_s / 2, self._heal_partition)

    def _cut_off(self) -> None:
        if self._healed():
            return
        missing = {host.replica for host in self._missing}
        connected = {self.host.replica, *(host.replica for host in self._present)}
        self._cut = [pair for one in missing for other in connected for pair in ((one, other), (other, one))]
        self._network.block(self._cut, hold=False)

    def _heal_partition(self) -> None:
        if self._cut and not self._healed():
            self._network.unblock(self._cut)
        self._cut = []

    @property
    def possible(self) -> bool:
        """True if the host still runs on the disk that was copied."""
        return self.host.usable and not self.host.rolled_back and self.host.disk.identity == self.copy.identity

    def restore_copy(self) -> None:
        """Replace the disk with the copy and restart the host shortly afterwards."""
        self.host.roll_back(self.copy)
        self._world.count("disks rolled back")
        self._world.after(0.1 * self._unit_s, self.host.start)
        if self._cut:
            self._heal_partition()
            for host in self._present:
                host.crash(power=False, why="down during a peer's disk rollback")
                self._world.after(3 * self._unit_s, host.start)
