"""The helpers that `test_feature_level` shares with other tests."""

import pytest

from tests.support.releases import admit_imitations, imitate_release


@pytest.fixture(autouse=True)
def imitations(monkeypatch):
    admit_imitations(monkeypatch)


async def start_as_old(cluster, number, level=1):
    with pytest.MonkeyPatch.context() as patch:
        imitate_release(patch, level)
        await cluster.start(number)
    return cluster.running[number]


def levels(cluster):
    return {node.engine.features.level for node in cluster.running.values()}
