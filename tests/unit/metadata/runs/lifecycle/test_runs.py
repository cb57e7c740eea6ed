"""Runs as context managers, and their state after a failure at any step."""

import asyncio
from typing import Any

import pytest

from replica.client import MaybeCommitted, Unavailable, connect_async
from synod.metadata import AlreadyExists, AsyncMetadata, Context, RunLost, UnknownType
from synod.metadata.maintenance.check import check
from tests.unit.metadata.flaky import Flaky

# The expected errors are raised at the end of a run's block.
# ruff: noqa: PT012


async def state(md: AsyncMetadata, ref: Any) -> str:
    found = await md.get(ref)
    assert not isinstance(found, Context)
    return found.state


def test_outputs_are_published_at_the_end_of_the_block(lab):
    data = lab.put_artifact("Data")
    with lab.execution("Train", inputs={"train": data}, context="exp7", properties={"epochs": 3}) as run:
        output = run.output("Model", name="m", properties={"acc": 0.9}, role="weights")
        assert lab.get(run.id).state == "RUNNING"
        assert lab.find("Model").items == ()
        run.log(1, {"loss": 0.5})
        run.set(custom={"host": "a"})
    assert (run.execution.state, run.execution.custom) == ("COMPLETE", {"host": "a"})
    assert lab.get(output.id) == output.artifact
    assert lab.find("Model", "context = 'exp7'").items == (output.artifact,)
    assert [(each.kind, each.role) for each in lab.edges(run.id)] == [
        ("output", "weights"), ("member", ""), ("input", "train"),
    ]  # fmt: skip
    assert len(list(lab.metric(run.id, "loss"))) == 1


def test_an_exception_fails_the_execution_and_publishes_nothing(lab):
    with pytest.raises(ZeroDivisionError), lab.execution("Train") as run:
        run.output("Model", name="m")
        raise ZeroDivisionError("oh")
    failed = lab.get(run.id)
    assert (failed.state, failed.error) == ("FAILED", "ZeroDivisionError: oh")
    assert lab.find("Model").items == ()


def test_one_rejected_output_fails_them_all(lab):
    with pytest.raises(AlreadyExists), lab.execution("Train") as run:
        output = run.output("Model", name="free")
        run.output("Model", name="taken")
        lab.put_artifact("Model", name="taken")
    assert lab.get(run.id).state == "FAILED"
    assert output.artifact is None
    assert [each.name for each in lab.find("Model")] == ["taken"]


def test_two_outputs_of_one_name_are_refused(lab):
    with pytest.raises(AlreadyExists, match="same call"), lab.execution("Train") as run:
        run.output("Model", name="m")
        run.output("Model", name="m")
    assert lab.find("Model").items == ()


def test_a_run_of_an_unknown_type_does_not_begin(lab):
    with pytest.raises(UnknownType), lab.execution("Cook"):
        pytest.fail("it began")
    assert lab.find(kind="execution").items == ()


def test_a_cancelled_run_is_marked_so(store):
    async def run(inner):
        md = AsyncMetadata(inner, prefix="cancelled/")
        await md.define_type("Train", kind="execution")
        begun = asyncio.Event()
        runs = []

        async def work() -> None:
            async with md.execution("Train") as run:
                runs.append(run)
                begun.set()
                await asyncio.Event().wait()

        task = asyncio.create_task(work())
        await begun.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        return await state(md, runs[0].id)

    assert store.call(run) == "CANCELED"


def test_a_run_whose_lease_has_ended_has_failed_and_publishes_nothing(lab):
    with pytest.raises(RunLost), lab.execution("Train") as run:
        run.output("Model", name="m")
        lab.store.revoke_lease(run._run._owner.heartbeat.lease)
        # It counts as failed from this revision on, although that state is not stored yet.
        assert lab.get(run.id).state == "FAILED"
        assert [each.id for each in lab.find("Train", "state = 'FAILED'")] == [run.id]
        assert [each.id for each in lab.reap()] == [run.id]
        assert lab.reap() == []
    assert lab.get(run.id).error == "its lease ended while it was running"
    assert lab.find("Model").items == ()


def test_a_failed_run_keeps_its_points(lab):
    with pytest.raises(MemoryError), lab.execution("Train") as run:
        run.log(0, {"loss": 1.0})
        raise MemoryError
    assert [(point.step, point.value) for point in lab.metric(run.id, "loss")] == [(0, 1.0)]


async def test_points_are_visible_during_the_run():
    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        await md.define_type("Train", kind="execution")
        async with md.execution("Train") as run, store.watch(md.keys.rows) as points:
            await run.log(0, {"loss": 1.0})
            await points.next()  # without any further call on the run
            await run.log(1, {"loss": 0.5})
            await points.next()
            assert [point.step async for point in md.metric(run.id, "loss")] == [0, 1]


# ------------------------------------------------------------------------------------------------- faults at every step


async def publish(md: AsyncMetadata) -> None:
    async with md.execution("Train", context="exp", inputs=[(await md.by_name("Data", "d")).id]) as run:
        run.output("Model", name="a")
        run.output("Model", name="b")
        await run.log(1, {"loss": 1.0})


@pytest.mark.heavy
@pytest.mark.parametrize("before", [True, False], ids=["before it is sent", "after it took effect"])
async def test_a_crash_at_any_step_of_a_run_leaves_all_or_nothing(before, monkeypatch):
    monkeypatch.setattr("synod.metadata.storage.database.PAUSE_MAX_S", 0.0)
    step, whole, timeout_s = 0, [], 0.05
    async with connect_async("memory:") as store:
        while True:
            monkeypatch.setattr("synod.metadata.tracking.run.EXIT_TIMEOUT_S", timeout_s)
            step += 1
            prefix = f"p{len(whole)}/"
            md = AsyncMetadata(store, prefix=prefix)
            await md.define_type("Data")
            await md.define_type("Model")
            await md.define_type("Train", kind="execution")
            await md.put_artifact("Data", name="d")
            flaky: Any = Flaky(store, step, before=before)
            failed = False
            try:
                await publish(AsyncMetadata(flaky, prefix=prefix))
            except (Unavailable, MaybeCommitted):
                failed = True
            # The process is dead, so its leases eventually expire.
            for lease in await store.leases():
                await store.revoke_lease(lease.lease)
            await md.reap()
            report = await check(store, prefix=prefix)
            assert not report.count, (step, report.faults)
            models = (await md.find("Model")).items
            runs = (await md.find("Train")).items
            assert len(models) in {0, 2}, step
            if models:
                assert [await state(md, each) for each in runs] == ["COMPLETE"]
            else:
                assert [await state(md, each) for each in runs] in (["FAILED"], [])
            whole.append(bool(models))
            if not failed and flaky.steps < step:
                if models:
                    break
                step, timeout_s = step - 1, 2 * timeout_s  # a slow machine ran out of time before the crash
                assert timeout_s < 60
    assert step > 12
    assert True in whole
    assert False in whole


@pytest.mark.parametrize("before", [True, False], ids=["before it is sent", "after it took effect"])
async def test_an_interrupted_publish_commits_at_most_once(before, monkeypatch):
    """Here the store recovers at once: whatever step fails, the call succeeds or has changed nothing."""
    monkeypatch.setattr("synod.metadata.storage.database.PAUSE_MAX_S", 0.0)
    step = 0
    async with connect_async("memory:") as store:
        while True:
            step += 1
            prefix = f"p{step}/"
            md = AsyncMetadata(store, prefix=prefix)
            flaky: Any = Flaky(store, step, before=before, once=True)
            interrupted = AsyncMetadata(flaky, prefix=prefix)
            draft = await md.draft("dataset", "iris")
            try:
                await interrupted.publish(draft)
            except Unavailable:
                assert await state(md, draft) == "DRAFT"  # a read failed, before anything was sent
                await interrupted.publish(draft)
            assert [each.version for each in await md.versions("iris")] == ["1.0.0"]
            assert [each.action async for each in md.audit(draft)] == ["draft", "publish"]
            report = await check(store, prefix=prefix)
            assert not report.count, (step, report.faults)
            if flaky.steps < step:
                break
    assert step > 5
