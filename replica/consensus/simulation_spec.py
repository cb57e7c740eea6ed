"""What a protocol declares for the simulator, and the conventions that hold where it declares nothing."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

import msgspec

OptionValues: TypeAlias = Mapping[str, tuple[int | float | str | bool, ...]]
"""By option, the values from which a run draws one. A value that is listed twice is drawn twice as often."""

COMMON_VALUES: Final[OptionValues] = {
    "batch_max": (1, 1, 4, 64, 4096),
    "window_slots": (1, 3, 16, 1024, 1024),
    "tail_slots": (0, 2, 10, 50),
    "chunk_bytes_max": (1, 100, 1000, 1 << 20),
    "queue_max": (16, 16384, 16384),
}
"""The values for any protocol that has options of these names. They are low enough for the limits to be hit."""

FINE_VALUES: Final[OptionValues] = {
    "batch_max": (1, 1, 4, 4096),
    "window_slots": (3, 16, 1024, 1024),
    "tail_slots": (0, 0, 2, 10),
    "chunk_bytes_max": (1, 1, 100, 1 << 20),
}
"""The same for runs with few writes, which must fill several slots and messages so that a cut can separate them."""

SWITCHABLE: Final = ("fpaxos", "mencius", "multipaxos", "pigpaxos", "raft", "sdpaxos")
"""The built-in protocols that a cluster of any size can switch among, whatever its clocks."""


def switchable_except(name: str) -> tuple[str, ...]:
    """Return the others of `SWITCHABLE`."""
    return tuple(each for each in SWITCHABLE if each != name)


class SimulationSpec(msgspec.Struct, frozen=True, kw_only=True):
    """What the simulator needs to know about a protocol besides its capabilities: `ProtocolSpec.simulation`."""

    options: OptionValues = {}
    """The options worth varying, in addition to the common limits such as ``batch_max``, whose values it may replace.
    Each run draws them in this order, and leaves out a value that the protocol's `validate` refuses.
    """
    clock_drift: Callable[[Any], float | None] | None = None
    """Returns the largest relative drift between two clocks that is safe with the parsed options, or None if safety
    does not depend on clocks. By default it is the option ``lease_drift``, while lease or local reads are offered.
    """
    election_timeout: Callable[[Any], float] | None = None
    """Returns the longest election timeout in seconds with the parsed options. Faults and deadlines scale with it.
    By default it is the option ``election_timeout_max_s`` or ``election_timeout_s``, and otherwise 1.0.
    """
    invariants: str = ""
    """The invariant checker: a built-in protocol's name, ``path.py:CLASS``, or "none". By default it is inferred from
    the messages.
    """
    fixed_leader: bool = False
    """The leader cannot be replaced, so no run loses a disk or demands progress under lasting faults."""
    replicas: tuple[int, ...] = (3, 3, 3, 5)
    """The cluster sizes that consecutive seeds take in turn, unless the user chooses one."""
    slow_links: bool = False
    """The protocol uses `Context.links`, so some runs demand progress on links that are slow for a large value."""
    counters: tuple[str, ...] = ()
    """The `Status.counters` of the code paths that safety depends on. A long campaign fails if one stays at 0."""
    switches_to: tuple[str, ...] = SWITCHABLE
    """The other protocols that a run may switch to, if the capabilities allow switches."""
    successors: tuple[str, ...] = ()
    """The other protocols that the replacement of a member may switch to in the same change."""


UNDECLARED: Final = SimulationSpec(replicas=(3,))
"""Stands in for the declaration of a protocol that has none."""


def conventional_drift(options: Any, *, has_leases: bool) -> float | None:
    """Return the bound on clock drift of a protocol that declares none."""
    return getattr(options, "lease_drift", None) if has_leases else None


def conventional_timeout(options_type: type[msgspec.Struct], options: Mapping[str, Any]) -> float:
    """Return the election timeout of a protocol that declares none."""
    values = {field.name: field.default for field in msgspec.structs.fields(options_type)} | dict(options)
    return float(values.get("election_timeout_max_s", values.get("election_timeout_s", 1.0)))
