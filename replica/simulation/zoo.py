"""Planted-bug testing (the "bug zoo"): search seeds until a known bug is detected, to show that the checks work.

A `Specimen` is a protocol, or its environment, with one bug that real implementations have had, plus the checks that
are expected to detect it. `hunt` runs seeds until one fails; the same seed must pass without the bug.

No planted bug is reachable in production. A protocol's bugs are overrides in its ``planted`` module, which no option or
registry entry selects. Bugs in storage, sessions and snapshots are selected by `replica.simulation.Controls`, which
only the simulator has.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from replica.consensus.interface import Options, ProtocolSpec
from replica.simulation.controls import Controls
from replica.simulation.invariants.base import InvariantChecker
from replica.simulation.plan import FaultProfile
from replica.simulation.runner import SimulationFailure, run

SEEDS_MAX: Final = 2000
"""Every planted bug must be detected within this many seeds."""

QUICK_SEEDS_MAX: Final = 100
"""A bug that is not ``rare`` must be detected within this many seeds."""


class Specimen(msgspec.Struct, frozen=True, kw_only=True):
    """One planted bug, the checks expected to detect it, and the settings to run it with."""

    bug: str
    """The bug's name."""
    place: str = ""
    """The component that has the bug; empty for the protocol itself."""
    consequence: str
    """The bug's effect."""
    caught_by: frozenset[str]
    """The checks that may be the first to fail."""
    spec: ProtocolSpec
    """The protocol with the bug, or the correct protocol if the bug is in ``controls``."""
    sound: ProtocolSpec
    """The protocol without the bug."""
    controls: Controls = Controls()
    """Bugs in the protocol's environment."""
    replicas: int = 3
    profile: str | FaultProfile = "all"
    operations: int = 500
    witness: Callable[[], InvariantChecker] | None = None
    """Creates the invariant checker for a run; None for the protocol's default."""
    options: Options = {}
    rare: bool = False
    """True if detection takes more than a few dozen seeds (up to `SEEDS_MAX`)."""

    @property
    def name(self) -> str:
        """A unique name: the component, then the bug."""
        return f"{self.place or self.spec.name}: {self.bug}"

    def plain(self, replicas: int) -> Specimen:
        """Return the same bug with the default settings of `synod simulate`, which do nothing to provoke it."""
        return msgspec.structs.replace(self, replicas=replicas, profile="all", operations=500, witness=None, options={})

    def run(self, seed: int) -> SimulationFailure | None:
        """Run a seed with the bug and return the failure, if any."""
        return _failure(self, seed, self.spec, self.controls)

    def run_without(self, seed: int) -> SimulationFailure | None:
        """Run a seed without the bug. A failure here is a real bug."""
        return _failure(self, seed, self.sound, Controls())


class Catch(msgspec.Struct, frozen=True, kw_only=True):
    """The result of searching for one planted bug."""

    name: str
    tried: int
    """Seeds run, including the one that failed."""
    seed: int | None = None
    check: str = ""
    """The check that failed; empty if none did."""
    expected: bool = False
    """True if that check is in the specimen's ``caught_by``."""
    clean: bool = False
    """True if the same seed passes without the bug."""
    text: str = ""

    @property
    def good(self) -> bool:
        """True if an expected check detected the bug and the seed passes without it."""
        return self.seed is not None and self.expected and self.clean


def hunt(
    specimen: Specimen,
    seeds: Iterable[int] = range(SEEDS_MAX),
    *,
    progress: Callable[[int], None] | None = None,
) -> Catch:
    """Run seeds until one fails. ``progress`` is called with the number of seeds tried."""
    tried = 0
    for seed in seeds:
        tried += 1
        failure = specimen.run(seed)
        if progress is not None:
            progress(tried)
        if failure is not None:
            return Catch(
                name=specimen.name,
                tried=tried,
                seed=seed,
                check=failure.check,
                expected=failure.check in specimen.caught_by,
                clean=specimen.run_without(seed) is None,
                text=str(failure),
            )
    return Catch(name=specimen.name, tried=tried)


def table(catches: Sequence[Catch]) -> list[str]:
    """Return the lines of a Markdown table of seeds to detection."""
    lines = ["| bug | found by | seeds |", "| --- | --- | ---: |"]
    for catch in catches:
        found = catch.check or "nothing"
        if catch.seed is not None and not catch.expected:
            found += " (not an expected check)"
        if catch.seed is not None and not catch.clean:
            found += " (and the seed fails without the bug, too)"
        lines.append(f"| {catch.name} | {found} | {catch.tried} |")
    return lines


def _failure(specimen: Specimen, seed: int, spec: ProtocolSpec, controls: Controls) -> SimulationFailure | None:
    try:
        run(
            seed,
            spec,
            specimen.replicas,
            specimen.profile,
            operations=specimen.operations,
            options=specimen.options,
            controls=controls,
            witness=None if specimen.witness is None else specimen.witness(),
        )
    except SimulationFailure as failure:
        return failure
    return None
