"""Fixtures that these tests share with those of another package."""

from tests.unit.metadata.tracking.conftest import home

__all__ = ["home"]
