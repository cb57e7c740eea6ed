"""Catalogue of planted bugs: one module per protocol or component, each defining ``SPECIMENS``.

``make zoo`` and `tests.simulation.test_zoo` discover new modules automatically.
"""

from importlib import import_module
from pkgutil import iter_modules

from replica.simulation.zoo import Catch, Specimen, hunt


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


def hunt_by_name(name: str, *, seeds: range, replicas: int) -> Catch:
    """Search for the named bug with the default settings. Runs in a worker process."""
    return hunt(collect()[name].plain(replicas), seeds)
