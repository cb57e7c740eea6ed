"""Fixtures that choose the seeds of the simulation tests."""

import zlib

import pytest

from tests.simulation.pinned import RENEWING, PinnedSeeds


@pytest.fixture
def pinned(request):
    """The test's candidate seeds, starting with the one in which its scenario last occurred."""
    seeds = PinnedSeeds(f"{request.path.name}::{request.node.name}")
    yield seeds
    if RENEWING:
        seeds.save()


@pytest.fixture(params=["sample", pytest.param("sweep", marks=[pytest.mark.slow, pytest.mark.timeout(1800)])])
def sweep(request):
    """Like `range` in the slow variant of a test. The quick variant gets one of those seeds, chosen by its name."""
    if request.param == "sweep":
        return range
    return lambda count: [zlib.crc32(request.node.name.encode()) % count]


def pytest_collection_modifyitems(items):
    if RENEWING:
        items[:] = [item for item in items if "pinned" in item.fixturenames]
