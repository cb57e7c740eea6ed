"""An export to MLflow leaves the trash behind, and omits nothing else in silence."""

from unittest.mock import MagicMock

import pytest
from msgspec.structs import replace

import synod
from synod.metadata.mlflow.exporter.source import SourceStore


@pytest.fixture
def md(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
    (weights := tmp_path / "weights").write_text("weights")
    with synod.connect(f"file:{tmp_path}/store") as store:
        with synod.start_run(endpoints=store.url) as run:
            run.log_model(weights, "net")
        yield synod.Metadata(store)


def test_a_logged_model_of_a_deleted_experiment_is_copied_only_for_a_version(md):
    api = SourceStore(md, None, None)._mlflow

    async def fill(_store):
        old, live = [await api.experiments.create(name) for name in ("old", "live")]
        await api.logged_models.create(old, "trashed")
        await api.logged_models.create(live, "live")
        model = await api.logged_models.create(old, "registered")
        await api.registry.versions.create("net", f"models:/{model.info.model_id}", model_id=model.info.model_id)
        await api.runs.set_experiment_deleted(old, deleted=True)

    md.store.call(fill)
    found = SourceStore(md, None, None).inventory()
    assert {each.name for each in found.logged_models} == {"live", "registered"}
    assert found.others[f"{found.logged_models[0].type} in the trash"] == 1


@pytest.mark.heavy
def test_the_properties_of_an_experiment_become_tags(md):
    experiments = pytest.importorskip("synod.metadata.mlflow.exporter.experiments")
    source, target = SourceStore(md, None, None), MagicMock(collate=str)
    target.changed_tags = lambda _label, _imported, ours, *_, **__: ours.items()
    (experiment,) = source.inventory().experiments
    experiments.ExperimentCopier(source, target).copy(replace(experiment, custom={"budget": 3}))
    tags = dict(call.args[1:] for call in target.client.set_experiment_tag.call_args_list)
    assert tags == {"synod.properties.budget": "3"}


@pytest.mark.heavy
def test_the_earlier_points_of_a_version_are_listed(md, monkeypatch):
    registry = pytest.importorskip("synod.metadata.mlflow.exporter.registry")
    monkeypatch.setattr(registry, "all_pages", lambda _: ())
    md.log_metrics(md.model_versions("net")[0], {"drift": [(1, 0.1), (2, 0.2)], "acc": [(1, 0.5)]})
    source, target = SourceStore(md, None, None), MagicMock()
    registry.RegistryCopier(source, target, {}, None)._update(*source.versions("net"), MagicMock(tags={}, version=1))
    target.note_for().assert_called_once_with("all but the last of the 2 points of 'drift'")
