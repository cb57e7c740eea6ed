"""A rival call, or a crash, before each write of a deletion or a garbage collection."""

import itertools
from contextlib import AsyncExitStack, suppress

import pytest

from synod.metadata import AsyncMetadata, NotFound, PartlyDeleted, Referenced, WrongState
from synod.metadata.maintenance.check import check
from synod.metadata.mlflow.api.store import MlflowStore
from tests.support.space import contents, fetch, share, train
from tests.unit.metadata.maintenance.space.interleavings_support import Crash, Interleaved, crash

pytestmark = pytest.mark.heavy


async def interleave(md, number, rival, run):
    """Delete a run with a rival. Returns whether the rival ran, and whether it won and so still has the model."""
    needed = []
    async with AsyncExitStack() as stack:

        async def compete():
            with suppress(WrongState, NotFound):
                if rival == "register":
                    await share(md, run.model)
                elif rival == "alias":
                    await md.alias(f"net@a{number}", run.model)
                elif rival == "consume":
                    await train(md, inputs=[run.model])
                elif not (await md.get(run.model, at=await stack.enter_async_context(md.backend.files.pin()))).uri:
                    return
                needed.append(run.model)

        store = Interleaved(md.store, number, compete)
        with suppress(Referenced):
            await AsyncMetadata(store).delete(run.id, cascade=True)
        await md.gc(grace_s=0)
        assert all(fetch(model) == b"weights" for model in needed)
    return store.remaining < 0, bool(needed)


@pytest.mark.parametrize("rival", ["register", "alias", "consume", "pin"])
async def test_a_rival_either_fails_or_keeps_its_files(md, rival):
    outcomes = set()
    for number in itertools.count():
        run = await train(md)
        await md.delete(run.file)  # with one file group, the writes have one order
        ran, won = await interleave(md, number, rival, run)
        if not ran:
            break
        outcomes.add(won)
    assert outcomes == {True, False}


async def test_the_next_collection_finishes_one_that_crashed(md, root):
    for number in itertools.count():
        run = await train(md)
        await md.purge(await md.archive(run.model), remove_files=False)
        await MlflowStore(md, str(root)).runs.delete(run.id)
        with suppress(Crash):
            await AsyncMetadata(Interleaved(md.store, number, crash)).gc(grace_s=0)
            break
        assert not (await check(md.store)).faults
        await md.gc(grace_s=0)
        assert contents(root) == []
        assert not {"file records", "points"} & (await md.usage()).records.keys()
    assert number >= 7


async def test_a_run_that_is_restored_during_a_collection_stays_whole(md, root):
    run, runs = await train(md), MlflowStore(md, str(root)).runs
    await md.gc()
    await runs.delete(run.id)
    assert not (await AsyncMetadata(Interleaved(md.store, 0, lambda: runs.restore(run.id))).gc(grace_s=0)).deleted
    assert fetch(await md.get(run.file)) == b"plot"


@pytest.mark.parametrize(("number", "error"), [(0, WrongState), (1, PartlyDeleted)])
async def test_resuming_stops_a_deletion_which_says_whether_it_had_an_effect(md, number, error):
    async with md.execution("synod.run") as run:
        for step in range(20):
            await run.log_artifact(b"%d" % step, "last.pt")
        await run.abort("FAILED", "preempted")
    resumed = md.resume(run.id)
    with pytest.raises(error, match="is RUNNING"):
        await AsyncMetadata(Interleaved(md.store, number, resumed.begin)).delete(run.id, cascade=True)
    await resumed.complete()
    assert fetch((await md.files(run.id))["last.pt"]) == b"19"
