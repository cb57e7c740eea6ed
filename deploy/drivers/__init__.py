"""Drivers, which run replicas as processes, in network namespaces, or in containers here or on other hosts.

A driver handles one replica at a time. Quorums and leadership are the concern of `Cluster`.
"""

from __future__ import annotations

from deploy.drivers.base import Driver, DriverError, EngineUnreachable
from deploy.drivers.docker import DockerDriver
from deploy.drivers.hosts import HostsDriver
from deploy.drivers.namespace import NamespaceDriver
from deploy.drivers.process import ProcessDriver

__all__ = ["DRIVERS", "Driver", "DriverError", "EngineUnreachable", "find_driver"]

DRIVERS: dict[str, type[Driver]] = {
    "process": ProcessDriver,
    "docker": DockerDriver,
    "namespace": NamespaceDriver,
}
"""The drivers of one machine. A hosts file selects the driver ``hosts``."""


def find_driver(name: str) -> Driver:
    """Return a new driver by name. Raises `DriverError`."""
    if name == "hosts":
        return HostsDriver()
    try:
        return DRIVERS[name]()
    except KeyError:
        raise DriverError(f"there is no driver {name!r} (there are: {', '.join(sorted(DRIVERS))})") from None
