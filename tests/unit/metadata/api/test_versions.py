"""Versions, as the top-level functions return, promote and keep them."""

import pickle

import pytest
from click.testing import CliRunner

import synod
from synod.cli import main
from synod.cli.md import group


@pytest.fixture
def run():
    """A complete run with two versions of ``net``."""
    with synod.start_run("training") as run:
        for step, f1 in enumerate([0.8, 0.7]):
            run.log_model("weights", "net", step=step, metrics={"f1": f1})
    return run


def test_every_call_returns_the_same_version(md, run):
    version = synod.set_alias("net@production", 1)
    version.set_description("the first")
    found = [synod.get_version("net@production"), synod.versions("net")[0], run.models()[0], run.outputs[0]]
    for each in [*found, pickle.loads(pickle.dumps(version))]:
        assert (each, md.get(version.id)) == (version, each)
        assert (each.run.id, each.step, each.aliases, each.description) == (run.id, 0, ["production"], "the first")
    with pytest.raises(synod.InvalidValue, match="not a version"):
        synod.get_version(run.id)


def test_a_later_score_replaces_every_earlier_one(md, run):
    md.log_metrics("net@1", {"f1": [(7, 0.9)]})
    (version := synod.get_version("net@1")).log_metrics({"f1": 0.6, "test": {"acc": 1}})
    assert version.metrics == {"f1": 0.6, "test.acc": 1}
    assert [each.version for each in synod.versions("net", order_by="-metrics.f1")] == ["2", "1"]


def test_an_alias_moves_or_goes_only_if_it_is_as_expected(run):
    first = synod.set_alias("net@production", 1, if_current=None)
    for target in (2, None):
        with pytest.raises(synod.AliasMoved):
            synod.set_alias("net@production", target, if_current=2)
    assert first.aliases == ["production"]
    assert (synod.set_alias("net@production", None, if_current=first), first.aliases) == (None, [])
    with pytest.raises(synod.NotFound):
        synod.set_alias("nett@production", None)


def test_a_data_set_is_an_output_of_the_run_inside_which_it_is_published(md):
    with synod.start_run("clean", prefix="other/") as run:
        inside = synod.publish("prices", {"price": [1, 2]})
    outside = synod.publish("prices", {"price": [3]}, prefix="other/")
    assert (inside.run.id, outside.run, run.outputs) == (run.id, None, [inside])
    assert run.id in synod.Metadata(md.store, prefix="other/").lineage(inside).nodes
    assert synod.versions("prices", prefix="other/") == [inside, outside]


def test_only_a_cascade_takes_the_versions_of_a_run(md, run):
    assert len(md.delete(run, cascade=True, dry_run=True).purged) == 2
    assert len(md.delete(run).kept) == 2
    assert [(each.download().read_text(), each.run) for each in synod.versions("net")] == [("weights", None)] * 2


def test_an_archived_version_does_not_return_unnoticed(md, run, caplog):
    for number in (1, 2):
        synod.set_alias("net@production", number)
    md.archive("net@1")
    with pytest.raises(synod.WrongState, match="net@1, is archived"):
        synod.rollback("net@production")
    synod.set_alias("net@production", 1)
    assert "which is archived" in caplog.text


def test_a_list_does_not_call_a_purged_version_the_latest(md, run):
    md.purge(md.archive("net@2"))
    assert CliRunner().invoke(main, ["md", "versions"]).output.splitlines()[1].split() == ["model", "net", "1", "2"]


def test_a_table_of_versions_shows_when_each_was_created(md, run, monkeypatch):
    md.archive("net@1")
    monkeypatch.setattr(group, "time_text", str)
    heading, row, _ = CliRunner().invoke(main, ["md", "versions", "net"]).output.splitlines()
    assert dict(zip(heading.split(), row.split(), strict=True))["CREATED"] == str(md.resolve("net@1").create_time_ms)
