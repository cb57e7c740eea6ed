"""The fault of a disk that goes back.

It takes a copy of a disk while its replica runs and puts it back later, when everybody else has heard of something that
it lacks; who is to notice can do so then (`rollback`), and nothing that was acknowledged may be lost.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from replica.simulation.environment.network import Network
from replica.simulation.environment.world import World
from replica.simulation.server.host import Host


class DiskRollback:
    """A disk that is copied, and replaced by the copy later.

    What it has forgotten then matters most if some replicas miss what the others decide with its help, and these others
    are gone when it comes back.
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
        """``healed`` says that no fault may strike any more."""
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
        """In ``seconds`` the copy may be put back; some miss the last of that time, from the share ``missed`` on."""
        if missed:
            self._world.after(seconds * missed, self._cut_off)
            self._world.after(seconds + self._unit_s / 2, self._heal_partition)

    def _cut_off(self) -> None:
        if self._healed():
            return
        missing = {host.replica for host in self._missing}
        there = {self.host.replica, *(host.replica for host in self._present)}
        self._cut = [pair for one in missing for other in there for pair in ((one, other), (other, one))]
        self._network.block(self._cut, hold=False)

    def _heal_partition(self) -> None:
        if self._cut and not self._healed():
            self._network.unblock(self._cut)
        self._cut = []

    @property
    def possible(self) -> bool:
        """Is it still the disk that was copied?"""
        return self.host.usable and not self.host.rolled_back and self.host.disk.identity == self.copy.identity

    def restore_copy(self) -> None:
        """Replace the disk by the copy, and start on it soon."""
        self.host.roll_back(self.copy)
        self._world.count("disks that went back")
        self._world.after(0.1 * self._unit_s, self.host.start)
        if self._cut:
            self._heal_partition()
            for host in self._present:
                host.crash(power=False, why="gone while a disk is back")
                self._world.after(3 * self._unit_s, host.start)
