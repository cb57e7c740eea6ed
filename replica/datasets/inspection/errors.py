"""What can go wrong in an inspection. Nothing has been recorded when one of these is raised."""

from __future__ import annotations

from collections.abc import Sequence


class InspectionError(Exception):
    """Base of the errors of this package."""


class WrongShape(InspectionError, ValueError):
    """Data, activations or labels do not fit each other; the text says which, and what would."""


class WrongLabels(InspectionError, ValueError):
    """A hypothesis returned labels that are not of its kind, or that cannot be assigned to a token."""


class UnknownLayer(InspectionError, LookupError):
    """A model has no layer of that name. The text lists the closest names, and ``available`` all of them."""

    def __init__(self, message: str = "", available: Sequence[str] = ()) -> None:
        super().__init__(message)
        self.available = tuple(available)


class MissingLibrary(InspectionError, ImportError):
    """A library is needed that is not installed; the text says how to install it."""
