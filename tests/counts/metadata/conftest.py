"""A metered store. The parent package's `md` and `lab` use it, so the checker runs after each test."""

import pytest

from replica.client import connect
from synod.metadata import Metadata
from tests.support.rounds import Meter, stop_timers
from tests.unit.metadata.conftest import lab, md, shortcuts, uvloop_for_the_shared_store

from .calls import Scene

__all__ = ["lab", "md", "shortcuts", "uvloop_for_the_shared_store"]


@pytest.fixture(scope="module")
def shared_meter():
    return Meter()


@pytest.fixture(scope="module")
def store(shared_meter):
    with connect("memory:") as connected:
        yield shared_meter.attach(connected)


@pytest.fixture
def meter(shared_meter):
    shared_meter.stale = False
    return shared_meter


@pytest.fixture
def s(new_scene, meter):
    """A scene whose client has a lagging nearest replica."""
    meter.stale = True
    return new_scene()


@pytest.fixture
def new_scene(lab, meter, tmp_path, monkeypatch):
    """Makes scenes that share one client under test, and one other client."""
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    stop_timers(monkeypatch)
    path = tmp_path / "weights.bin"
    path.write_bytes(b"weights")
    other, scenes = Metadata(lab.store, prefix=lab._prefix), []

    def make():
        scenes.append(Scene(lab, other, meter, f"s{len(scenes)}", path))
        return scenes[-1]

    yield make
    for scene in scenes:
        scene.close()
