"""A protected version, which readers take from its pin, keeps the scores that were logged after its save."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from msgspec.structs import replace

import synod
from synod.metadata.mlflow.exporter.source import SourceStore


@pytest.fixture
def trained(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    (weights := tmp_path / "weights").write_text("weights")
    with synod.connect(f"file:{tmp_path}/store") as store:
        with synod.start_run(endpoints=store.url) as run:
            run.log_model(weights, "net", step=1, aliases="production")
            for step in (1, 2):
                run.log_metrics({"acc": step / 4}, step=step)
        (md := synod.Metadata(store)).protect("production")
        yield SimpleNamespace(md=md, run=run.id)


def test_the_scores_outlive_the_run(trained):
    trained.md.delete(trained.run, keep="used")
    (version,) = trained.md.model_versions("net")
    assert (version.step, version.metrics, version.metric_origins) == (1, {"acc": 0.25}, {"acc": "logged"})


def test_an_export_to_mlflow_reads_the_scores(trained):
    (version,) = SourceStore(trained.md, None, None).versions("net")
    assert version.artifact.metrics == {"acc": 0.25}


@pytest.mark.heavy
def test_an_export_to_mlflow_tags_each_score_with_its_origin_and_data_set(trained, monkeypatch):
    monkeypatch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
    registry = pytest.importorskip("synod.metadata.mlflow.exporter.registry")
    monkeypatch.setattr(registry, "all_pages", lambda _: ())
    source, target = SourceStore(trained.md, None, None), MagicMock()
    target.changed_tags = lambda _label, _imported, ours, *_, **__: ours.items()
    (version,) = source.versions("net")
    version = version._replace(artifact=replace(version.artifact, metric_datasets={"acc": "test (d)"}))
    registry.RegistryCopier(source, target, {}, None)._update(version, MagicMock(tags={}))
    tags = dict(call.args[2:] for call in target.client.set_model_version_tag.call_args_list)
    assert (tags["synod.metric_origins.acc"], tags["synod.metric_datasets.acc"]) == ("logged", "test (d)")
