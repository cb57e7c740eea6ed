"""Importing the export of one store into another that has a history of its own."""

import pytest
from click.testing import CliRunner

from synod.cli import main
from synod.metadata import AsyncMetadata, Metadata
from synod.metadata.maintenance.check import check
from synod.metadata.model import DELETED_PROPERTY
from synod.metadata.transfer import export, import_records

pytestmark = pytest.mark.heavy


@pytest.fixture
def other(store, md):
    return Metadata(store, prefix=f"o-{md._prefix}")


def merge(source, target, **selection):
    async def run(store):
        records = [each async for each in export(AsyncMetadata(store, prefix=source._prefix))]
        brought = await import_records(AsyncMetadata(store, prefix=target._prefix), records, **selection)
        assert not (await check(store, prefix=target._prefix)).count
        return brought

    return source.store.call(run)


def train(md, path, *, digest="sha256:1", loss=1.0, rows=int):
    md.define_type("Dataset", properties={"rows": rows})
    md.define_type("Train", kind="execution")
    iris = md.put_artifact("Dataset", name="iris", uri=f"file:///{loss}", digest=digest, properties={"rows": rows(150)})
    version = md.publish(md.draft("dataset", "hospital", digest=digest))
    with md.execution("Train", name="baseline", inputs=[iris, version], context="exp", params={"lr": loss}) as run:
        run.log(0, {"loss": loss})
        for epoch in range(2):
            path.write_text(f"{loss} {epoch}")
            run.log_model(path, "net", aliases="best")
    return run.id


def test_stores_that_know_the_same_data_and_use_the_same_names_merge(md, other, tmp_path):
    ours = train(md, tmp_path / "weights")
    train(other, tmp_path / "weights", loss=2.0)
    brought = merge(other, md)
    assert brought.conflicts == ["the alias 'net@best' points elsewhere here, and stays"]
    assert brought.renamed[1:] == ["net@1 is net@3 here", "net@2 is net@4 here"]
    (theirs,) = md.find("Train", "name LIKE 'baseline~%' AND context = 'exp' AND params.lr = 2 AND metrics.loss = 2")
    (iris,) = md.find("Dataset")
    assert {edge.target for edge in md.edges(iris)} == {ours, theirs.id}
    assert md.resolve("net@4").digest == other.resolve("net@2").digest
    assert len(md.versions("hospital")) == 1
    assert not +merge(other, md).added


def test_a_real_conflict_is_reported_and_stops_nothing_else(md, other, tmp_path):
    train(md, tmp_path / "weights")
    train(other, tmp_path / "weights", digest="sha256:2", loss=2.0, rows=str)
    md.draft("dataset", "shared")
    other.package("shared", [])
    brought = merge(other, md)
    said = "\n".join(brought.conflicts)
    for each in (
        "iris differs in digest",
        "hospital@1.0.0 differs in digest",
        "'rows' of Dataset is int",
        "shared is a",
    ):
        assert each in said
    (theirs,) = md.find("Train", "metrics.loss = 2")
    used = [each for each in md.lineage(theirs, direction="up").nodes.values() if each.kind == "artifact"]
    assert {each.digest for each in used} == {"sha256:2"}
    assert md.resolve("Dataset:iris").digest == md.resolve("hospital").digest == "sha256:1"
    assert not +merge(other, md).added


def test_objects_that_return_from_another_store_are_recognised(md, other, tmp_path):
    train(md, tmp_path / "weights")
    merge(md, other)
    brought = merge(other, md)
    assert (+brought.added, brought.conflicts, brought.renamed) == ({}, [], [])


@pytest.mark.parametrize("name", ["all.jsonl", "all.parquet"])
def test_a_failed_export_leaves_no_file_and_an_export_never_overwrites(tmp_path, name):
    def run(*arguments):
        return CliRunner().invoke(main, ["md", "export", str(tmp_path / name), *arguments, "--endpoints", "memory:"])

    assert run("NoSuchType").exit_code != 0
    assert list(tmp_path.iterdir()) == []
    assert run().exit_code == 0
    assert "File exists" in run().output


def test_an_import_says_if_it_makes_an_earlier_version_the_latest(md, other, tmp_path):
    md.define_type("Train", kind="execution")
    for name in "abc":
        (tmp_path / "weights").write_text(name)
        with md.execution("Train", name=name) as run:
            run.log_model(tmp_path / "weights", "net")
    assert not merge(md, other, runs="c").conflicts
    assert merge(md, other).conflicts == [
        f"net@{number} is older than net@3 in the source, but here it is net@{number + 1} and that one is net@1; "
        "do not rely on net@latest"
        for number in (1, 2)
    ]


@pytest.mark.parametrize("is_collected", [False, True])
def test_an_import_says_if_a_run_stays_marked_as_deleted(md, other, tmp_path, is_collected):
    run = train(md, tmp_path / "weights")
    if not is_collected:
        merge(md, other)
    store, marked = (md, run) if is_collected else (other, other.find("Train")[0])
    store.update(marked, custom={DELETED_PROPERTY: 1})
    (line,) = merge(md, other, runs="baseline").conflicts
    assert line.startswith("Train:baseline is marked as deleted")
    assert not merge(md, other).conflicts if is_collected else merge(md, other).conflicts == [line]
