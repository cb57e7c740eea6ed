"""Relative addresses, relocation and the check of files."""

import shutil

import fsspec
import pytest

from synod.metadata import InvalidValue
from synod.metadata.tracking.artifacts import files
from tests.unit.metadata.transfer.backup.conftest import root
from tests.unit.metadata.transfer.backup.support import NOTES, content_of, files_in, train

__all__ = ["root"]

pytestmark = pytest.mark.heavy


def move_root(root, monkeypatch, name="moved"):
    moved = root.rename(root.with_name(name))
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(moved))
    return moved


@pytest.mark.parametrize("manifest_bytes", [0, files.MANIFEST_BYTES_MAX])
def test_addresses_follow_the_root_without_a_write(md, root, monkeypatch, manifest_bytes):
    monkeypatch.setattr(files, "MANIFEST_BYTES_MAX", manifest_bytes)
    run = train(md, "a")
    moved = move_root(root, monkeypatch)
    model = md.resolve("net@best")
    assert model.uri.startswith(f"{moved.as_uri()}/")
    assert (content_of(model), content_of(md.files(run)[NOTES])) == (b"weights0", b"a")
    assert list(md.find("synod.model", f"uri = '{model.uri}'")) == [model] == list(md.history(model).states)
    with md.watch("synod.model", revision=model.revision) as changes:
        assert next(changes).after == model
    assert md.check_files().faults == []


def test_a_client_with_another_root_sees_the_writers_address_and_keeps_it(md, root, monkeypatch, tmp_path):
    run = train(md, "a")
    notes = md.files(run)[NOTES]
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "other"))
    train(md, "b")
    assert md.update(notes, custom={"seen": 1}).uri == notes.uri
    mounted = move_root(root, monkeypatch, "mounted")
    assert content_of(md.update(notes, custom={"seen": 2})) == b"a"
    monkeypatch.delenv("SYNOD_ARTIFACTS")
    mounted.rename(root)
    assert md.get(notes).uri == notes.uri


@pytest.mark.parametrize("uri", ["\0a\0b", "\0", "relative/path", "s3://bucket/../key"])
def test_any_uri_is_read_as_it_was_given(lab, uri):
    assert lab.get(lab.draft("model", "odd", uri=uri)).uri == lab.get(lab.put_artifact("Data", uri=uri)).uri == uri


def test_relocation_rewrites_addresses_and_indexes(lab, root, tmp_path):
    run = train(lab, "a")
    (root / "table.csv").write_text("a")
    table = lab.put_artifact("Data", uri=str(root / "table.csv"))
    neighbour = lab.put_artifact("Data", uri=f"{root}2/table.csv")
    before = lab.resolve("net@1")
    moved = root.rename(tmp_path / "moved")
    assert lab.check_files().roots == {f"{root.as_uri()}/": 3}
    assert lab.relocate(root, moved, dry_run=True).relocated == 3
    assert lab.get(before) == before
    assert [lab.relocate(root, moved).relocated for _ in range(2)] == [3, 0]
    after = lab.get(before)
    assert (after.digest, after.update_time_ms, after.state) == (before.digest, before.update_time_ms, before.state)
    assert [state.uri for state in lab.history(after).states] == [after.uri, before.uri]
    assert (content_of(after), content_of(lab.files(run)[NOTES])) == (b"weights0", b"a")
    assert [data.id for data in lab.find("Data", f"uri = '{moved}/table.csv'")] == [table.id]
    assert lab.get(neighbour) == neighbour


def test_relocation_to_an_object_store_and_back(md, root, tmp_path):
    run, bucket = train(md, "a"), f"memory://{tmp_path.name}"
    notes, memory = md.files(run)[NOTES], fsspec.filesystem("memory")
    for path in filter(lambda path: path.is_file(), root.rglob("*")):
        memory.pipe_file(f"{bucket}/{path.relative_to(root)}", path.read_bytes())
    assert md.relocate(root, bucket).relocated == 2
    assert (md.get(notes).uri.startswith(bucket), content_of(md.get(notes))) == (True, b"a")
    md.relocate(bucket, root)
    assert md.get(notes).uri == notes.uri


def test_relocated_files_are_collected_at_their_new_location(md, root, tmp_path):
    run = train(md, "a")
    md.alias("net@best", None)
    copy = shutil.copytree(root, tmp_path / "copy")
    md.relocate(root, copy)
    assert md.gc(grace_s=0).files.count == 0
    md.delete(run, cascade=True)
    assert (len(files_in(copy)), len(files_in(root))) == (0, 3)


def test_relocation_into_a_subdirectory_can_be_repeated(md, root):
    train(md, "a")
    assert [md.relocate(root, root / "inner", force=True).relocated for _ in range(2)] == [2, 0]


def test_an_artifact_whose_files_have_not_arrived_keeps_its_address(md, root, tmp_path):
    train(md, "a")
    model = md.resolve("net@1")
    for wrong in (tmp_path / "copy", ""):
        with pytest.raises(InvalidValue):
            md.relocate(root, wrong)
    next(shutil.copytree(root, tmp_path / "copy").rglob("1.bin")).unlink()
    report = md.relocate(root, tmp_path / "copy")
    assert (report.relocated, len(report.problems), md.get(model)) == (1, 1, model)


def test_the_absolute_addresses_of_an_earlier_layout_become_relative(md, root, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("synod.metadata.objects.writer.to_address", lambda uri, _roots: uri)
        train(md, "a")
    md.store.put(f"{md._prefix}layout", b"2")
    model = md.resolve("net@1")
    assert model.uri.encode() in md.store.get(f"{md._prefix}o/{model.id:016x}").value
    assert [md.relocate(root, root).relocated for _ in range(2)] == [2, 0]
    move_root(root, monkeypatch)
    assert content_of(md.get(model)) == b"weights0"


def test_the_check_finds_missing_truncated_and_changed_files(lab, root):
    train(lab, "a", shards=3)
    lab.put_artifact("Data", uri="unknown://elsewhere")
    report = lab.check_files()
    assert (report.artifacts, report.files, report.external, report.faults) == (2, 4, 1, [])
    files.fetch_files(lab.resolve("net@1"), None, None)  # the cache must not hide the damage
    missing, truncated, changed = sorted(root.rglob("?.bin"))
    missing.unlink()
    truncated.write_bytes(b"w")
    changed.write_bytes(b"WEIGHTS2")
    assert [fault.removeprefix("synod.model:net@1: ") for fault in lab.check_files().faults] == [
        f"there is no file at {missing}",
        f"{truncated} has 1 bytes instead of 8",
        f"{changed} does not match its digest",
    ]
