"""Base class for the components of a simulated replica process."""

from __future__ import annotations

from replica.simulation.server.host import Host
from replica.simulation.server.process_interface import ProcessInterface


class Component:
    """Gives a component access to its process, its host and the simulation."""

    def __init__(self, process: ProcessInterface, host: Host) -> None:
        self.process = process
        self.host = host
        self.world = host.world
        self.trace = host.world.trace
        self.replica = host.replica
        self.disk = host.disk
        self.profile = host.profile
        self.incarnation = host.disk.incarnation
