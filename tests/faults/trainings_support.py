"""The helpers that `test_trainings` shares with other tests."""

import pytest

from tests.support.trainings import Workstation, stop_local_replica


@pytest.fixture(scope="module")
def endpoints(tmp_path_factory):
    directory = tmp_path_factory.mktemp("store")
    yield f"local:{directory}"
    stop_local_replica(directory)


@pytest.fixture
def lab(tmp_path, endpoints):
    made = Workstation(tmp_path, endpoints)
    try:
        made.md.define_type("Train", kind="execution")
        made.md.define_type("Model")
        yield made
        made.check()
    finally:
        made.close()
