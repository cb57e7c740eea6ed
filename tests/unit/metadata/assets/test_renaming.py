"""The steps in which a model is deleted."""

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.model import ARCHIVED, PURGED
from tests.support.rounds import Meter


@pytest.fixture
async def md():
    async with connect_async("memory:") as store:
        yield AsyncMetadata(store)
        assert not (await check(store)).faults


async def publish(md, name, count, **options):
    return [await md.publish(await md.draft("model", name, uri="s3://bucket/net", **options)) for _ in range(count)]


async def test_sixteen_more_versions_add_one_transaction_of_a_few_trips_to_a_deletion(md, tmp_path):
    models, meter, costs = MlflowStore(md, str(tmp_path)).registry.models, Meter(), []
    counts = {"warm": 1, "small": 24, "large": 40}
    for name, count in counts.items():
        await publish(md, name, count)
    meter.attach(md.backend.db.store)
    for name in counts:
        with meter.measure() as cost:
            await models.delete(name)
        costs.append(cost)
    assert costs[2].writes - costs[1].writes == 1
    assert costs[2].trips - costs[1].trips <= 6


async def test_large_versions_are_deleted_in_smaller_steps_and_one_in_use_is_only_archived(md, tmp_path):
    versions = await publish(md, "net", 24, properties={"notes": "x" * 240_000})
    await md.package("bundle", of=[versions[10]])
    await MlflowStore(md, str(tmp_path)).registry.models.delete("net")
    assert [(await md.get(each)).state for each in versions] == [PURGED] * 10 + [ARCHIVED] + [PURGED] * 13
