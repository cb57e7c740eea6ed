"""Going back to a version in the directory that later ones were published from."""

import pytest

from synod.datasets.content import WriteFailed
from synod.filestore.sources import local_path
from synod.metadata.api.run_names import plan_download
from synod.metadata.tracking.artifacts.files import fetch_files
from tests.support.file_names import contents, make

FIRST = {"same.bin": b"same", "changed.bin": b"old"}
SECOND = FIRST | {"changed.bin": b"new", "later/added.bin": b"added"}


def publish(md, data, name="d", **arguments):
    return md.draft("dataset", name, data=data, publish="revision", **arguments)


def download(md, ref, target):
    return fetch_files(*plan_download(md, ref, None, target, None))


@pytest.fixture
def source(md, tmp_path):
    publish(md, make(tmp_path / "source", FIRST))
    return make(tmp_path / "source", SECOND)


def test_the_directory_goes_back_and_forth(md, source, caplog):
    md.archive(publish(md, source))
    assert contents(download(md, "d@1.0.0", source)) == FIRST
    assert not (source / "later").exists()
    assert "removes files of other versions" in caplog.text
    assert contents(download(md, "d@1.1.0", source)) == SECOND


def test_edited_and_foreign_files_stay(md, source):
    publish(md, source)
    own = {"later/added.bin": b"edits", "mine.bin": b"added"}
    make(source, own | {"changed.bin": b"own"})
    assert contents(download(md, "d@1.0.0", source)) == FIRST | own | {"changed.bin.~1~": b"own"}


def test_the_files_of_a_purged_version_and_of_another_data_set_stay(md, source):
    md.purge(md.archive(publish(md, source)))
    publish(md, source, "other")
    assert contents(download(md, "d@1.0.0", source)) == SECOND | FIRST | {"changed.bin.~1~": b"new"}


@pytest.mark.parametrize("fault", ["in place", "elsewhere", "damaged", "missing"])
def test_without_a_verified_copy_nothing_changes(md, source, tmp_path, fault):
    second = publish(md, source, copy=fault != "in place", uri=str(tmp_path / "other") * (fault == "elsewhere"))
    if fault == "damaged":
        (local_path(second.uri) / "later/added.bin").write_bytes(b"wrong")
    elif fault == "missing":
        (local_path(second.uri) / "changed.bin").unlink()
    with pytest.raises(WriteFailed, match=r"d@1\.1\.0.*Nothing was changed"):
        download(md, "d@1.0.0", source)
    assert contents(source) == SECOND


def test_a_downloaded_file_that_was_then_published_in_place_stays(md, source, tmp_path):
    publish(md, source)
    publish(md, download(md, "d@1.1.0", tmp_path / "work"), copy=False)
    with pytest.raises(WriteFailed, match=r"d@1\.2\.0 is read from there"):
        download(md, "d@1.0.0", tmp_path / "work")
    assert contents(tmp_path / "work") == SECOND


def test_a_single_file_replaces_only_its_namesake(md, tmp_path):
    work = tmp_path / "work"
    for name, content in (("a.bin", b"1"), ("a.bin", b"2"), ("b.bin", b"3")):
        publish(md, make(work, {name: content}) / name)
    download(md, "d@1.0.0", work)
    assert contents(work) == {"a.bin": b"1", "b.bin": b"3"}


def test_nothing_is_removed_behind_a_link_to_another_directory(md, source, tmp_path):
    (source / "linked").symlink_to(make(tmp_path / "shared", {"x.bin": b"x"}))
    publish(md, source)
    download(md, "d@1.0.0", source)
    assert contents(tmp_path / "shared") == {"x.bin": b"x"}


def test_a_downloaded_file_stays_if_the_store_has_lost_its_copy(md, source):
    second = publish(md, source)
    download(md, "d@1.0.0", source)
    download(md, "d@1.1.0", source)
    (local_path(second.uri) / "later/added.bin").unlink()
    with pytest.raises(WriteFailed, match="no intact copy"):
        download(md, "d@1.0.0", source)
    assert contents(source) == SECOND
