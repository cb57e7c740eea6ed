"""Fixtures: a metadata store on an in-process replica, with a separate prefix for each test."""

import itertools

import pytest

from replica.client import connect
from synod.metadata import Metadata
from synod.metadata.maintenance.check import check
from tests.support.shortcuts import shortcuts, use_uvloop_in_sync_clients

__all__ = ["shortcuts"]

NUMBERS = itertools.count(1)


@pytest.fixture(scope="package", autouse=True)
def uvloop_for_the_shared_store():
    """Its first call creates its event loop, and may come from a fixture that precedes the shortcuts."""
    with pytest.MonkeyPatch.context() as patch:
        use_uvloop_in_sync_clients(patch)
        yield


@pytest.fixture(scope="package")
def store():
    with connect("memory:") as connected:
        yield connected


@pytest.fixture
def md(store):
    """A metadata store, which the consistency checker verifies after the test."""
    prefix = f"md{next(NUMBERS)}/"
    metadata = Metadata(store, prefix=prefix, actor="tester")
    yield metadata
    report = store.call(lambda inner: check(inner, prefix=prefix))
    assert not report.count, report.faults


@pytest.fixture
def lab(md):
    """A store with the usual types."""
    md.define_type("Data", properties={"rows": int, "source": str}, index=["rows", "source", "uri"])
    md.define_type("Model", properties={"acc": float, "good": bool}, index=["acc"])
    md.define_type("Train", kind="execution", properties={"epochs": int})
    md.define_type("Project", kind="context")
    return md
