"""Planted bugs: installs deliberately faulty overrides in a protocol, to show that the tests catch them.

Production code contains no faulty branches. Each bug is a subclass in the protocol's `planted` module that overrides
a method of a production class:

    @bug("gaps never filled")
    class UnfilledGaps(Replication):
        def _recovered_value(self, slot): ...

A protocol's constructor ends with `plant(self, bugs, __package__)`, which does nothing unless a test passed `bugs`.
Neither the options nor the registry can enable a bug.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Collection
from typing import Any, TypeVar

from msgspec.structs import replace

from .interface import Context, Protocol, ProtocolSpec

_Override = TypeVar("_Override", bound=type)


def bug(*names: str) -> Callable[[_Override], _Override]:
    """Mark a subclass as the override for any of the named bugs.

    Without names the override applies whenever any bug is planted. That is for disabling a protocol's own safety
    checks, so that the simulator has to find the damage.
    """

    def mark(override: _Override) -> _Override:
        override.planted_for = frozenset(names)  # type: ignore[attr-defined]
        return override

    return mark


def plant(root: object, bugs: frozenset[str], *packages: str | None) -> None:
    """Install the overrides for `bugs` from the `planted` modules of `packages`. Unknown names are ignored.

    An override is mixed into every instance of its base class among `root` and the objects that it holds in
    attributes, directly or indirectly. Its constructor is not called; its `on_planted` method is, if it has one.
    Objects in containers, objects created later and methods that were already bound are not affected.
    """
    if not bugs:
        return
    components = _components(root, tuple(f"{package}." for package in (__package__, *packages)))
    for package in packages:
        for override in vars(importlib.import_module(f"{package}.planted")).values():
            names = vars(override).get("planted_for") if isinstance(override, type) else None
            if names is None or (names and not names & bugs):
                continue
            for component in components:
                if isinstance(component, override.__base__) and not isinstance(component, override):
                    component.__class__ = type(type(component).__name__, (override, type(component)), {})
                    if "on_planted" in vars(override):
                        override.on_planted(component)


def _components(root: object, prefixes: tuple[str, ...]) -> list[Any]:
    found = [root]
    for holder in found:
        for value in getattr(holder, "__dict__", {}).values():
            ours = any(cls.__module__.startswith(prefixes) for cls in type(value).__mro__)
            if ours and all(value is not each for each in found):
                found.append(value)
    return found


def with_bugs(
    base: ProtocolSpec, protocol: Callable[..., Protocol], known: Collection[str], names: Collection[str]
) -> ProtocolSpec:
    """Return `base` changed to create `protocol` with the named bugs. Raises `ValueError` for a name not in `known`."""
    bugs = frozenset(names)
    if unknown := sorted(bugs.difference(known)):
        raise ValueError(f"no bug of the name {', '.join(map(repr, unknown))} (there are: {', '.join(sorted(known))})")

    def create(context: Context, options: Any) -> Protocol:
        return protocol(context, options, bugs=bugs)

    return replace(base, summary=f"{base.summary} With planted bugs: {', '.join(sorted(bugs))}.", create=create)
