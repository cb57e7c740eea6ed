"""The start script of a replica's container whose links netem shapes.

Docker gives a container a new network namespace at each start, so only its entry point can restore the shaping after
every kind of restart. The script runs as root, shapes the links, and drops all privileges before it runs the replica.
"""

from __future__ import annotations

from typing import Final

from deploy.configuration.layout import ClusterLayout, PlaceLayout, ReplicaLayout
from deploy.drivers.base import Driver
from deploy.emulation import netem
from deploy.emulation.topology import load_topology

PATH: Final = "/etc/synod/start.sh"

CAPABILITIES: Final = ("NET_ADMIN", "SETUID", "SETGID", "SETPCAP")
"""For ``tc``, and for dropping privileges."""

_RUN_UNPRIVILEGED: Final = (
    'exec setpriv --reuid=synod --regid=synod --clear-groups --inh-caps=-all --bounding-set=-all env HOME=/data "$@"'
)


def is_needed(layout: ClusterLayout) -> bool:
    """Return True if new containers start through the script. etcd's image has no shell."""
    return layout.shaped_by == "netem" and layout.system == "synod"


def render(driver: Driver, layout: ClusterLayout, replica: ReplicaLayout) -> str:
    """Return the script, whose arguments are the replica's command line. Raises `TopologyError`."""
    if not is_needed(layout):  # for a container that was created when it was
        return f"{_RUN_UNPRIVILEGED}\n"
    topology = load_topology(layout.topology)
    others: list[ReplicaLayout | PlaceLayout] = [peer for peer in layout.replicas if peer.replica != replica.replica]
    links = {
        address: topology.link_between(replica.region, other.region)
        for other in (*others, *layout.places)
        for address in driver.destinations(layout, replica, other)
    }
    return f"{netem.shape_script(driver.device, links)}\n{_RUN_UNPRIVILEGED}\n"
