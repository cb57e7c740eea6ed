"""One data model: runs and experiments through MLflow's API and through the native one."""

import asyncio
import math

import pytest

from synod.metadata.mlflow.api import MlflowError, mapping
from synod.metadata.mlflow.api.entities import Dataset, DatasetInput, Metric, Pair
from synod.metadata.model import ACTIVE_FILTER
from synod.metadata.model.identifiers import PARENT_TAG


def as_dict(pairs):
    return {each.key: each.value for each in pairs}


async def error_code(call):
    with pytest.raises(MlflowError) as caught:
        await call
    return caught.value.error_code


async def test_reading_the_default_experiment_writes_nothing(mlflow):
    before = await mlflow.metadata.revision()
    assert (await mlflow.experiments.get("0")).name == "Default"
    assert (await mlflow.experiments.get_by_name("Default")).experiment_id == "0"
    assert await mlflow.search.search(["0"]) == ([], None)
    assert await mlflow.metadata.revision() == before
    assert await error_code(mlflow.experiments.create("Default")) == "RESOURCE_ALREADY_EXISTS"


async def test_a_native_experiment_may_already_be_called_default(mlflow):
    md = mlflow.metadata
    await md.define_type("Train", kind="execution")
    async with md.execution("Train", context="Default"):
        pass
    assert (await mlflow.experiments.get_by_name("Default")).experiment_id != "0"
    assert (await mlflow.runs.create("0")).info.experiment_id == "0"


async def test_an_mlflow_run_is_a_native_run_that_is_never_reaped(mlflow, run_id):
    md = mlflow.metadata
    child = await mlflow.runs.create("0", name="first", user="ada", tags=[Pair(PARENT_TAG, run_id)])
    assert await md.reap() == []
    parent, native = await md.by_external_id(run_id), await md.by_external_id(child.info.run_id)
    assert (native.type, native.state, native.name, native.properties) == (
        "synod.run",
        "RUNNING",
        "first",
        {"user": "ada"},
    )
    assert (await md.parent_run(native)).id == parent.id
    assert [each.name for each in await md.contexts_of(native)] == ["Default"]

    await mlflow.runs.update(run_id, "FINISHED", 3500, None)
    ended = await md.get(parent)
    assert (ended.state, ended.properties["duration_s"], ended.custom) == ("COMPLETE", 2.5, {})
    reopened = await mlflow.runs.update(run_id, "RUNNING", None, None)
    assert (reopened.status, reopened.end_time) == ("RUNNING", 3500)
    assert await md.reap() == []
    assert (await md.get(parent)).state == "RUNNING"


async def test_parents_never_form_a_cycle(mlflow, run_id):
    child = (await mlflow.runs.create("0", tags=[Pair(PARENT_TAG, run_id)])).info.run_id
    await mlflow.logger.set_tags(run_id, {PARENT_TAG: child})
    assert await mlflow.metadata.parent_run(await mlflow.runs.resolve(run_id)) is None
    await mlflow.logger.delete_tag(child, PARENT_TAG)
    assert await mlflow.metadata.parent_run(await mlflow.runs.resolve(child)) is None


async def test_a_native_run_is_an_mlflow_run(mlflow):
    md = mlflow.metadata
    await md.define_type("Train", kind="execution")
    await md.define_type("Data")
    data = await md.put_artifact("Data", name="iris", uri="s3://data/iris")
    parent = await md.put_execution("Train", name="sweep")
    params = {"lr": 0.1, "opt": {"name": "adam"}}
    async with md.execution("Train", context="exp", parent=parent, params=params, inputs={"train": data}) as run:
        await run.log(3, {"loss": 0.5})
        run.set_tags({"team": "a"})

    experiment = await mlflow.experiments.get_by_name("exp")
    (found,), _ = await mlflow.search.search(
        [experiment.experiment_id], f"tags.mlflow.parentRunId = '{parent.id:032x}'"
    )
    assert found == await mlflow.reader.get(f"{run.id:032x}")
    assert (found.info.status, found.info.experiment_id) == ("FINISHED", experiment.experiment_id)
    assert found.info.end_time >= found.info.start_time
    assert as_dict(found.data.params) == {"lr": "0.1", "opt.name": "adam"}
    assert as_dict(found.data.tags) == {"team": "a", PARENT_TAG: f"{parent.id:032x}"}
    (metric,) = found.data.metrics
    assert (metric.key, metric.value, metric.step) == ("loss", 0.5, 3)
    assert await mlflow.history.page(found.info.run_id, "loss") == ([metric], None)
    (used,) = found.inputs.dataset_inputs
    assert (used.dataset.name, used.tags) == ("iris", [Pair(mapping.CONTEXT_TAG, "train")])
    assert [each.info.run_name for each in (await mlflow.search.search(["0"]))[0]] == ["sweep"]


async def test_numeric_parameters_keep_their_text_and_sort_as_numbers(mlflow):
    texts = ["1e-5", "1.0E-4", "0.10", "9", "10", "+11", "12.", "007", "1e999", "9" * 30, "adam", ""]
    for text in texts:
        run_id = (await mlflow.runs.create("0", name=f"<{text}>")).info.run_id
        for _ in range(2):
            await mlflow.logger.log_params(run_id, {"lr": text})
        data = (await mlflow.reader.get(run_id)).data
        assert (data.params, len(data.tags)) == ([Pair("lr", text)], 1)
        assert len((await mlflow.search.search(["0"], f"params.lr = '{text}'"))[0]) == 1
    found = await mlflow.metadata.find("synod.run", "params.lr > 0", order_by="params.lr")
    assert [each.name for each in found] == [f"<{each}>" for each in texts[:7]]


async def test_a_batch_that_would_change_a_parameter_writes_nothing(mlflow, run_id):
    await mlflow.logger.log_params(run_id, {"lr": "0.10"})
    params = [*(Pair(f"p{each}", "1e-3") for each in range(99)), Pair("lr", "0.1")]
    assert await error_code(mlflow.logger.log_batch(run_id, [Metric("m", 1.0, 1)], params)) == "INVALID_PARAMETER_VALUE"
    data = (await mlflow.reader.get(run_id)).data
    assert (data.params, data.metrics) == ([Pair("lr", "0.10")], [])


async def test_the_largest_batches_fit(mlflow, run_id):
    wide = "\U0001f600" * 8000
    await mlflow.logger.log_batch(run_id, [Metric(f"m{each}", 1.0, 1) for each in range(1000)])
    await mlflow.logger.log_batch(
        run_id,
        [Metric("far", 1.0, 1, each * 5000) for each in range(800)],
        [Pair(f"p{each}", wide if each % 2 else "1e-3") for each in range(100)],
        [Pair(f"t{each}", wide) for each in range(100)],
    )
    data = (await mlflow.reader.get(run_id)).data
    assert (len(data.metrics), len(data.params), len(data.tags)) == (1001, 100, 101)
    assert len((await mlflow.history.page(run_id, "far"))[0]) == 800


async def test_racing_retries_store_each_point_once(mlflow, other, run_id):
    points = [Metric("m", value, 50 - step % 7, step) for step in (-5000, -1, 0, 3, 9000) for value in (1.0, math.nan)]
    batches = [points[begin : begin + size] for size in (1, 4) for begin in range(len(points))]
    await asyncio.gather(*(server.logger.log_batch(run_id, each) for each in batches for server in (mlflow, other)))
    history, _ = await mlflow.history.page(run_id, "m")
    assert sorted((each.step, str(float(each.value))) for each in history) == sorted(
        (each.step, str(each.value)) for each in points
    )
    native = await mlflow.runs.resolve(run_id)
    assert len([each async for each in mlflow.metadata.metric(native, "m")]) == len(points)


async def test_the_latest_value_does_not_depend_on_the_order_of_arrival(mlflow, run_id):
    for value, time_ms in ((2.0, 20), (math.inf, 10)):
        await mlflow.logger.log_batch(run_id, [Metric("m", value, time_ms)])
    assert (await mlflow.reader.get(run_id)).data.metrics == [Metric("m", 2.0, 20, 0)]
    assert [each.value for each in (await mlflow.history.page(run_id, "m"))[0]] == ["Infinity", 2.0]


async def test_the_pages_of_a_long_history_show_one_revision(mlflow, run_id, monkeypatch):
    monkeypatch.setattr("synod.metadata.mlflow.api.history.SEGMENT_POINTS", 10)
    points = [Metric("m", 1.0, each, each * 1000) for each in range(50)]
    await mlflow.logger.log_batch(run_id, points)
    found, token = await mlflow.history.page(run_id, "m", 7)
    while token:
        await mlflow.logger.log_batch(run_id, [Metric("m", float(len(found)), 0, 30_000)])
        page, token = await mlflow.history.page(run_id, "m", 7, token)
        found += page
    assert found == points


async def test_a_deleted_run_is_hidden_and_read_only_until_it_is_restored(mlflow, other, run_id):
    identity = (await mlflow.runs.resolve(run_id)).id
    await mlflow.logger.log_batch(run_id, [Metric("m", 1.0, 1)])
    await other.runs.delete(identity)
    assert await error_code(mlflow.logger.log_batch(run_id, [Metric("m", 1.0, 2)])) == "INVALID_PARAMETER_VALUE"
    assert not await mlflow.metadata.find("synod.run", ACTIVE_FILTER)
    await other.runs.restore(identity)
    await mlflow.logger.log_batch(run_id, [Metric("m", 1.0, 2)])
    assert len(await mlflow.metadata.find("synod.run", ACTIVE_FILTER)) == 1


async def test_deleting_an_experiment_deletes_its_runs(mlflow):
    experiment = await mlflow.experiments.create("big")
    await asyncio.gather(*(mlflow.runs.create(experiment) for _ in range(70)))
    await mlflow.runs.set_experiment_deleted(experiment, deleted=True)
    assert len((await mlflow.search.search([experiment], view="DELETED_ONLY"))[0]) == 70
    assert await error_code(mlflow.runs.create(experiment)) == "INVALID_PARAMETER_VALUE"
    await mlflow.runs.set_experiment_deleted(experiment, deleted=False)
    assert len((await mlflow.search.search([experiment]))[0]) == 70


async def test_a_moved_run_keeps_its_files_and_its_end_time(mlflow, run_id):
    before = await mlflow.runs.update(run_id, "KILLED", 2000, None)
    target = await mlflow.experiments.create("target")
    identity = (await mlflow.runs.resolve(run_id)).id
    await mlflow.runs.move(identity, int(target))
    await mlflow.runs.rename(identity, "second")
    after = await mlflow.runs.info(run_id)
    assert (after.experiment_id, after.run_name) == (target, "second")
    assert (after.artifact_uri, after.end_time) == (before.artifact_uri, 2000)


async def test_data_sets_are_lineage(mlflow, run_id):
    used = DatasetInput(Dataset("iris", "abc", "local", "{}"), [Pair(mapping.CONTEXT_TAG, "train"), Pair("k", "v")])
    second = (await mlflow.runs.create("0")).info.run_id
    for each in (run_id, run_id, second):
        await mlflow.logger.log_inputs(each, [used], [])
    assert (await mlflow.reader.get(run_id)).inputs.dataset_inputs == [used]
    (dataset,) = await mlflow.metadata.find("synod.dataset_reference")
    assert [each.kind for each in await mlflow.metadata.edges(dataset)] == ["input", "input"]


@pytest.mark.parametrize("with_experiment", [False, True])
async def test_a_model_version_keeps_its_inputs_when_its_run_is_collected(mlflow, tmp_path, with_experiment):
    md = mlflow.metadata
    data = await md.publish(await md.draft("dataset", "claims"))
    experiment = await mlflow.experiments.create("fraud")
    run = (await mlflow.runs.create(experiment)).info.run_id
    used = [DatasetInput(Dataset(name, "abc", "local", "{}"), []) for name in ("claims@1.0.0", "claims")]
    await mlflow.logger.log_inputs(run, used, [])
    await mlflow.registry.models.create("fraud")
    await mlflow.registry.versions.create("fraud", "s3://models/fraud", run_id=run)
    await mlflow.registry.models.set_alias("fraud", "production", "1")
    assert "without saying which version" in (await md.impact(data)).unfollowed[0]
    await mlflow.runs.set_deleted(run, deleted=True)
    if with_experiment:
        await mlflow.runs.set_experiment_deleted(experiment, deleted=True)
    await md.gc(grace_s=0, artifacts=tmp_path)
    found = await md.impact(data)
    assert ([each.name for each in found.models], found.runs) == (["fraud@1"], ())
