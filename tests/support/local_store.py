"""A fixture for modules whose tests start the local store."""

import pytest


@pytest.fixture(name="tmp_path")
def lasting_tmp_path(tmp_path_factory):
    """A `tmp_path` that is not deleted after the test: the store's replica outlives its last client."""
    return tmp_path_factory.mktemp("local-store")
