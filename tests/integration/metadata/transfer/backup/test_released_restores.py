"""What a release backed up or exported is not added twice to a store that a release has already restored it into."""

import shutil
import tarfile
from pathlib import Path

import pytest

import synod
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.transfer import export, import_records, read_lines, write_lines
from tests import formats
from tests.support.marks import first_and_last
from tests.support.releases import (
    LAST_AT_LEVEL_2,
    LAST_AT_LEVEL_3,
    LAST_AT_LEVEL_4,
    LAST_AT_LEVEL_5,
    LAST_AT_LEVEL_6,
    RELEASE_0_8,
    RELEASE_0_9,
    RELEASE_0_10,
    released_sources,
    run_cli,
)
from tests.support.shortcuts import shortcuts

__all__ = ["shortcuts"]

pytestmark = pytest.mark.heavy

FORMATS = Path(formats.__file__).parent


@pytest.fixture(autouse=True)
def directories(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "root"))


def extract(archive, directory):
    with tarfile.open(FORMATS / archive) as packed:
        packed.extractall(directory, filter="data")
    return directory


def objects_of(md):
    return sorted((each.id, each.label) for each in md.find_all())


@pytest.mark.parametrize(
    ("release", "sample"),
    first_and_last(
        [
            (LAST_AT_LEVEL_2, "0.3.0"),
            (LAST_AT_LEVEL_3, "0.4.0"),
            (LAST_AT_LEVEL_4, "0.5.0"),
            (LAST_AT_LEVEL_5, "0.6.0"),
            (LAST_AT_LEVEL_6, "0.7.0"),
            (RELEASE_0_8, "0.8.0"),
            (RELEASE_0_9, "0.9.0"),
            (RELEASE_0_10, "0.10.0"),
        ]
    ),
)
def test_an_export_that_a_release_has_imported_adds_nothing(tmp_path, release, sample):
    file, url = (
        extract(f"releases/{sample}/files.tar.xz", tmp_path / "sample") / "export.jsonl",
        f"file:{tmp_path}/store",
    )
    run_cli(released_sources(tmp_path / "release", release), "md", "import", file, "--endpoints", url)
    with synod.connect(url) as store:
        before = objects_of(synod.Metadata(store))
        for _ in range(2):
            report = store.call(lambda inner: import_records(AsyncMetadata(inner), read_lines(file)))
            assert (+report.added, report.renamed, report.conflicts) == ({}, [], [])
        assert (objects_of(synod.Metadata(store)), store.call(check).faults) == (before, [])


def test_a_backup_that_0_4_0_has_restored_adds_nothing_and_undoes_nothing(tmp_path):
    backup, url = extract("metadata-backup/1.tar.xz", tmp_path / "sample") / "backup", f"file:{tmp_path}/store"
    sources = released_sources(tmp_path / "release", LAST_AT_LEVEL_3)
    run_cli(sources, "md", "restore", backup, "--endpoints", url)
    copy = shutil.copytree(tmp_path / "store", tmp_path / "copy")  # opening a store locks 0.4.0 out
    with synod.connect(f"file:{copy}") as store:
        withdrawn, *others = synod.Metadata(store).aliases()
    run_cli(sources, "md", "alias", withdrawn, "--remove", "--endpoints", url)  # which leaves no history
    with synod.connect(url) as store:
        md = synod.Metadata(store)
        before, report = objects_of(md), md.restore(backup)
        assert (+report.imported.added, report.copied_files, report.problems) == ({}, 0, [])
        assert report.imported.conflicts == [
            f"the alias {withdrawn!r} may have been withdrawn here by an earlier release, and is left out"
        ]
        assert (objects_of(md), list(md.aliases()), md.check_files().faults) == (before, others, [])


def test_the_last_release_imports_a_current_export_whose_objects_are_then_recognized(tmp_path):
    url, file = f"file:{tmp_path}/store", tmp_path / "export.jsonl"
    with synod.connect("memory:") as source:
        md = synod.Metadata(source)
        md.define_type("Train", kind="execution")
        for _ in range(3):
            md.log_metrics(md.put_execution("Train"), {"loss": [(0, 1.0)]})
        with file.open("wb") as target:
            source.call(lambda inner: write_lines(export(AsyncMetadata(inner)), target))
    run_cli(released_sources(tmp_path / "release"), "md", "import", file, "--endpoints", url)
    with synod.connect(url) as store:
        report = store.call(lambda inner: import_records(AsyncMetadata(inner), read_lines(file)))
        assert (+report.added, report.there["executions"], report.there["points"]) == ({}, 3, 3)
