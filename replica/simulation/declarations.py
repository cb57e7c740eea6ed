"""Applies a protocol's `SimulationSpec`: draws options that are valid together, and finds its limits."""

from __future__ import annotations

import random
from collections.abc import Callable

from replica.consensus.interface import (
    Configuration,
    Member,
    Options,
    ProtocolSpec,
    parse_options,
    validate_configuration,
)
from replica.consensus.simulation_spec import (
    UNDECLARED,
    OptionValues,
    SimulationSpec,
    conventional_drift,
    conventional_timeout,
)


def declaration_of(spec: ProtocolSpec) -> SimulationSpec:
    """Return what a protocol declares, or the defaults."""
    return spec.simulation or UNDECLARED


def is_valid(spec: ProtocolSpec, replicas: int, options: Options) -> bool:
    """Return True if the protocol accepts the options for a cluster of this size."""
    members = tuple(map(Member, range(1, replicas + 1)))
    try:
        validate_configuration(spec, Configuration(1, members, spec.name, options))
    except Exception:  # noqa: BLE001 - whatever a plug-in raises, a run with these options reports it
        return False
    return True


def replicas_for(seed: int, spec: ProtocolSpec, fixed: Options) -> int:
    """Return a seed's cluster size, among the declared ones that the ``fixed`` options allow."""
    declared = declaration_of(spec).replicas
    sizes = [size for size in declared if is_valid(spec, size, fixed)] or declared
    return sizes[seed % len(sizes)]


def draw_options(
    draw: random.Random,
    spec: ProtocolSpec,
    replicas: int,
    values: OptionValues,
    *,
    base: Options,
    fixed: Options,
    accepts: Callable[[Options], bool] = lambda _: True,
) -> Options:
    """Return ``base`` and ``fixed``, with a drawn value for each other option in ``values`` that is valid with them.

    Every option is drawn, even if it is fixed or unknown, so that later draws do not shift.
    """
    chosen = base | fixed
    for name, choices in values.items():
        candidate = chosen | {name: draw.choice(choices)}
        is_free = name in spec.options.__struct_fields__ and name not in fixed
        if is_free and is_valid(spec, replicas, candidate) and accepts(candidate):
            chosen = candidate
    return chosen


def has_leases(spec: ProtocolSpec, options: Options) -> bool:
    """Return True if the protocol offers reads that need no message."""
    offered = spec.offers(parse_options(spec, options))
    return offered.local_reads or "lease" in offered.reads


def drift_bound(spec: ProtocolSpec, options: Options) -> float | None:
    """Return the largest relative drift between two clocks that the protocol assumes; None if it assumes nothing."""
    parsed, declared = parse_options(spec, options), declaration_of(spec).clock_drift
    return declared(parsed) if declared else conventional_drift(parsed, has_leases=has_leases(spec, options))


def election_timeout(spec: ProtocolSpec, options: Options) -> float:
    """Return the simulator's unit of time in seconds. ``options`` may include those of another protocol."""
    if (declared := declaration_of(spec).election_timeout) is None:
        return conventional_timeout(spec.options, options)
    own = {name: value for name, value in options.items() if name in spec.options.__struct_fields__}
    return declared(parse_options(spec, own))


def extreme_rates(drift: float) -> tuple[float, float]:
    """Return the rates of two clocks that differ by just under ``drift``."""
    slowest = (1 - 0.999 * min(max(drift, 0.0), 1.0)) ** 0.5
    return slowest, 1 / slowest


def is_weakened(spec: ProtocolSpec, options: Options) -> bool:
    """Return True if the protocol warns of one of the options. It then need not progress while a fault lasts."""
    return spec.weaknesses is not None and bool(spec.weaknesses(parse_options(spec, options)))
