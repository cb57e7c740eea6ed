"""Fixtures that these tests share with those of another package."""

from tests.unit.metadata.conftest import md, shortcuts, store, uvloop_for_the_shared_store
from tests.unit.metadata.tracking.conftest import home

__all__ = ["home", "md", "shortcuts", "store", "uvloop_for_the_shared_store"]
