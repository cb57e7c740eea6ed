"""Catalogue of planted bugs: one module per protocol or component, each defining ``SPECIMENS``.

``make zoo`` and `tests.simulation.test_zoo` discover new modules automatically.
"""

import json
from importlib import import_module
from pathlib import Path
from pkgutil import iter_modules

from replica.simulation.zoo import Catch, Specimen, hunt

FOUND_AT = Path(__file__).with_name("found_at.json")
"""Seeds known to expose each bug. Tests try these first, and search only if a change has invalidated one."""


def found_at() -> dict[str, int]:
    """Return the known seeds, by specimen name."""
    return json.loads(FOUND_AT.read_bytes())


def collect() -> dict[str, Specimen]:
    """All specimens by name. Raises `ValueError` for a name that occurs twice."""
    specimens: dict[str, Specimen] = {}
    for module in sorted(iter_modules(__path__), key=lambda module: module.name):
        if module.name.startswith("_"):
            continue
        for specimen in import_module(f"{__name__}.{module.name}").SPECIMENS:
            if specimen.name in specimens:
                raise ValueError(f"there are two specimens of the name {specimen.name!r}")
            specimens[specimen.name] = specimen
    return specimens


def hunt_by_name(task: tuple[str, int]) -> Catch:
    """Search for the named specimen within a number of seeds. Runs in a worker process."""
    name, seeds = task
    return hunt(collect()[name], range(seeds))
