"""Helpers for model adapters: layer name resolution and imports of optional libraries."""

from __future__ import annotations

import difflib
import importlib
from collections.abc import Iterable, Mapping
from typing import Any, Final

from replica.extras import extra_of, install_command, install_packages_command
from synod.datasets.inspection.errors import MissingLibrary, UnknownLayer

NAMES_SHOWN: Final = 8
"""Layer names in an error message."""


def resolve(layers: Iterable[str] | Mapping[str, str], available: Iterable[str], source_name: str) -> dict[str, str]:
    """Map the names that findings use to the model's own names; they are the same unless ``layers`` is a mapping.

    Raises:
        UnknownLayer: With the closest names in its message, and all of them in ``available``.
    """
    given = [layers] if isinstance(layers, str) else layers
    wanted = dict(given) if isinstance(given, Mapping) else {layer: layer for layer in given}
    names = [name for name in available if name]
    unknown = [str(layer) for layer in wanted.values() if layer not in names]
    if wanted and not unknown:
        return wanted
    problem = (
        f"{source_name} has no layers {unknown[:NAMES_SHOWN]!r:.400}" if wanted else f"name a layer of {source_name}"
    )
    if len(names) <= NAMES_SHOWN:
        raise UnknownLayer(f"{problem}; it has {names}", names)
    closest = difflib.get_close_matches(unknown[0], names, NAMES_SHOWN, 0) if unknown else names[-NAMES_SHOWN:]
    raise UnknownLayer(
        f"{problem}; it has {len(names):,}, such as {closest!r:.800}. This error's `available` lists them all", names
    )


def import_library(module: str, what: str | None = None) -> Any:
    """Import an optional library, or raise `MissingLibrary` with the install command."""
    try:
        return importlib.import_module(module)
    except ImportError as error:
        package = module.partition(".")[0]
        name = extra_of(package)
        command = (
            install_command(name) if name else install_packages_command(["pillow" if package == "PIL" else package])
        )
        raise MissingLibrary(f"this model needs {what or module}, which is not installed: {command}") from error
