"""Every step towards freeing space is accepted while the replicas' disks are nearly full."""

import asyncio

import pytest

from replica.client import StorageFull
from replica.kv.batches import only_removes
from synod.metadata import AsyncMetadata
from synod.metadata.mlflow.api.store import MlflowStore
from tests.support.space import contents, train


class NearlyFull:
    """A store that, like a replica, rejects a whole batch of concurrent writes unless all of them free space."""

    def __init__(self, store):
        self._store, self._batch = store, []

    def __getattr__(self, name):
        return getattr(self._store, name)

    async def execute(self, operation, **options):
        (batch := self._batch).append(operation)
        for _ in range(3):
            await asyncio.sleep(0)
        if batch is self._batch:
            self._batch = []
        if not only_removes(batch):
            raise StorageFull("no space")
        return await self._store.execute(operation, **options)


async def test_models_runs_and_experiments_are_deleted_and_collected(md, root):
    runs = [await train(md) for _ in range(3)]
    await md.alias("net@best", runs[0].model)
    full = AsyncMetadata(NearlyFull(md.store))
    with pytest.raises(StorageFull):
        await full.alias("net@other", runs[0].model)
    await full.alias("net@best", None)
    await full.purge(await full.archive(runs[0].model))
    assert (await full.delete(runs[1].id, cascade=True)).files.count == 2
    mlflow = MlflowStore(full, str(root))
    await mlflow.runs.set_deleted(f"{runs[2].id:032x}", deleted=True)
    await mlflow.runs.set_experiment_deleted(str((await md.by_name("synod.experiment", "exp")).id), deleted=True)
    await full.gc(grace_s=0)
    assert contents(root) == [b"weights"]


async def test_a_deletion_is_repeated_if_it_shared_a_batch_with_another_write(md, root):
    run, rejections = await train(md), [StorageFull("no space") for _ in range(3)]

    class Shared(NearlyFull):
        async def execute(self, operation, **options):
            if rejections:
                raise rejections.pop()
            return await super().execute(operation, **options)

    await AsyncMetadata(Shared(md.store)).delete(run.id, cascade=True)
    assert contents(root) == []
