"""Deployment drivers, which run replicas as processes, in containers or in network namespaces.

A driver handles one replica at a time. Quorums and leadership are the concern of `Cluster`.
"""

from __future__ import annotations

from deploy.drivers.base import Driver, DriverError
from deploy.drivers.docker import DockerDriver
from deploy.drivers.namespace import NamespaceDriver
from deploy.drivers.process import ProcessDriver

__all__ = ["DRIVERS", "Driver", "DriverError", "find_driver"]

DRIVERS: dict[str, type[Driver]] = {
    "process": ProcessDriver,
    "docker": DockerDriver,
    "namespace": NamespaceDriver,
}


def find_driver(name: str) -> Driver:
    """Return a new driver by name. Raises `DriverError`."""
    try:
        return DRIVERS[name]()
    except KeyError:
        raise DriverError(f"there is no driver {name!r} (there are: {', '.join(sorted(DRIVERS))})") from None
