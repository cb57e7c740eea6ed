"""Repair of the errors in a table."""

from synod.datasets.repair import repair

__all__ = ["repair"]
