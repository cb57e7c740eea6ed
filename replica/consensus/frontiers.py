"""Comparison of frontiers (applied positions): integers for a total order, maps for per-object orders.

The integer 0 is the initial frontier of both kinds, since an empty state does not reveal its kind.
"""

from __future__ import annotations

from replica.consensus.interface import Frontier


def covers(applied: Frontier, frontier: Frontier) -> bool:
    """Return True if `applied` includes everything up to `frontier`. Raises `TypeError` if their kinds differ."""
    if isinstance(frontier, int):
        if isinstance(applied, int):
            return applied >= frontier
        if frontier == 0:
            return True
    elif isinstance(applied, dict):
        return all(applied.get(name, 0) >= position for name, position in frontier.items())
    elif applied == 0:
        return not any(frontier.values())
    raise TypeError(f"{applied!r} and {frontier!r} are frontiers of different kinds")


def joined(one: Frontier, other: Frontier) -> Frontier:
    """Return the lowest frontier that covers both. Raises `TypeError` if their kinds differ."""
    if isinstance(one, dict) and isinstance(other, dict):
        return {name: max(one.get(name, 0), other.get(name, 0)) for name in {**one, **other}}
    return one if covers(one, other) else other


def reach(frontier: Frontier) -> int:
    """Return the number of positions up to `frontier`, summed over all objects."""
    return frontier if isinstance(frontier, int) else sum(frontier.values())
