"""Topics: the kinds of writes after which a key may have joined or left a partition."""

from __future__ import annotations

from typing import Final

OBJECTS: Final = "objects"
"""Any object was created or deleted."""

MEMBERSHIPS: Final = "memberships"
"""An object joined or left any context."""

ASSETS: Final = "assets"
"""An asset was written or deleted."""


def of_type(number: int) -> str:
    """An object of this type was created or deleted."""
    return f"type:{number}"


def of_context(identity: int) -> str:
    """An object joined or left this context."""
    return f"context:{identity}"


def of_versions(asset: int) -> str:
    """An object became a numbered version of this asset."""
    return f"versions:{asset}"


def of_traces(experiment: int) -> str:
    """A trace of this experiment was created or deleted."""
    return f"traces:{experiment}"
