"""Session fixture that builds the Docker image for container clusters."""

from __future__ import annotations

import pytest

from tests.support.containers import build, image_skip_reason


@pytest.fixture(scope="session")
def image(tmp_path_factory: pytest.TempPathFactory) -> str:
    if reason := image_skip_reason():
        pytest.skip(reason)
    return build(tmp_path_factory.mktemp("context") / "synod")
