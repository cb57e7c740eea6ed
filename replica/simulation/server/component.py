"""What the parts of a simulated process have in common: they see the process, and the host that it runs on."""

from __future__ import annotations

from replica.simulation.server.host import Host
from replica.simulation.server.process_interface import ProcessInterface


class Component:
    """One concern of a process."""

    def __init__(self, process: ProcessInterface, host: Host) -> None:
        self.process = process
        self.host = host
        self.world = host.world
        self.trace = host.world.trace
        self.replica = host.replica
        self.disk = host.disk
        self.profile = host.profile
        self.incarnation = host.disk.incarnation
