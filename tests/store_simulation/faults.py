"""Faults that last for a ``with`` block. They may overlap."""

from contextlib import contextmanager

from .world.network import NETWORK


@contextmanager
def _entered(lists, value):
    for entries in lists:
        entries.append(value)
    yield
    for entries in lists:
        entries.remove(value)


def _routes(sources, targets, *, both_ways):
    pairs = [(source, target) for source in sources for target in targets if source is not target]
    if both_ways:
        pairs += [pair[::-1] for pair in pairs]
    return [NETWORK.route(*pair) for pair in pairs]


def partition(sources, targets, *, both_ways=True):
    """Drop the packets between two groups of machines. Connections stay open."""
    return _entered([route.cuts for route in _routes(sources, targets, both_ways=both_ways)], "partition")


def silence(machine):
    """Drop all packets from and to a machine, also those of machines that are added later."""
    others = {f"192.0.2.{number}" for number in range(1, 256)} - {machine.address}
    pairs = [pair for other in others for pair in ((machine.address, other), (other, machine.address))]
    return _entered([NETWORK.routes[pair].cuts for pair in pairs], "silence")


def throttle(sources, targets, bytes_per_s):
    return _entered([route.rates for route in _routes(sources, targets, both_ways=True)], bytes_per_s)


def delay_syncs(machine, delay_s):
    return _entered([machine.sync_delays], delay_s)


def fill_disk(machine, free_bytes):
    return _entered([machine.free_bytes], free_bytes)


def connections(node, machines):
    """Return the replica's ends of its connections with ``machines``."""
    addresses = {machine.address for machine in machines}
    return [end for end in node.process.sockets if end.established and end.remote[0] in addresses]


@contextmanager
def refuse(machines, node):
    """Make a live replica look dead to ``machines``: reset their connections with it, and refuse their new ones."""
    for end in connections(node, machines):
        end.reset()
        end.peer.reset()
    with _entered([route.refusals for route in _routes(machines, [node.machine], both_ways=False)], "refusal"):
        yield


@contextmanager
def pause(process):
    process.pause()
    yield
    process.resume()
