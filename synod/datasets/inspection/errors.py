"""Exceptions of model inspection. No findings have been recorded when one is raised."""

from __future__ import annotations

from collections.abc import Sequence


class InspectionError(Exception):
    """Base of the errors of this package."""


class WrongShape(InspectionError, ValueError):
    """The shapes of the data, activations or labels are incompatible."""


class WrongLabels(InspectionError, ValueError):
    """A hypothesis returned labels that are not of its kind, or that cannot be assigned to a token."""


class UnknownLayer(InspectionError, LookupError):
    """A model has no such layer. The message lists the closest names, and ``available`` all of them."""

    def __init__(self, message: str = "", available: Sequence[str] = ()) -> None:
        super().__init__(message)
        self.available = tuple(available)


class MissingLibrary(InspectionError, ImportError):
    """An optional library is not installed. The message gives the install command."""
