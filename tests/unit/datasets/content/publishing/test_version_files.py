"""Each version has a complete copy of its own, and shares the bytes of unchanged files with the last one."""

import shutil

import fsspec
import pytest

from synod.datasets.content import ContentError, WrongKey
from synod.datasets.content.manifest import MANIFEST
from synod.filestore.sources import local_path
from synod.metadata import InvalidValue, WrongState
from synod.metadata.mlflow.api.entities import Dataset
from synod.metadata.mlflow.api.mapping import dataset_fields
from synod.metadata.model import now_ms
from tests.support.file_names import contents, make

JANUARY, FEBRUARY = b"id,zip\n1,10\n", b"id,zip\n2,20\n"


def publish(md, data, **arguments):
    return md.draft("dataset", "d", data=data, publish="revision", **arguments)


def declare_output(md, uri):
    md.define_type("Step", kind="execution")
    with md.execution("Step") as run:
        run.output("Data", uri=uri)


def stored(version, name=""):
    return local_path(version.uri) / name


def test_unchanged_and_renamed_files_are_linked_to_the_last_copy_and_never_to_the_source(md, tmp_path):
    source = make(tmp_path / "s", {"same.bin": b"1", "old.bin": b"2", "edited.bin": b"3", "run.bin": b"4"})
    first = publish(md, source)
    (source / "old.bin").rename(source / "new.bin")
    (source / "edited.bin").write_bytes(b"5")
    (source / "run.bin").chmod(0o755)
    second = publish(md, source, inherit=False)
    assert contents(stored(second)) == contents(source)
    links = {path.name: path.stat().st_nlink for path in stored(second).iterdir()}
    assert links == {"same.bin": 2, "new.bin": 2, "edited.bin": 1, "run.bin": 1}
    assert stored(second, "new.bin").samefile(stored(first, "old.bin"))
    assert {path.stat().st_nlink for path in source.iterdir()} == {1}


def test_a_single_file_is_linked_too(md, tmp_path):
    path = make(tmp_path, {"t.csv": JANUARY}) / "t.csv"
    assert stored(publish(md, path)).samefile(stored(publish(md, path)))


@pytest.mark.parametrize("damage", ["edit", "remove", "in place", "no links"])
def test_a_file_that_cannot_be_reused_is_copied_from_the_source(md, tmp_path, monkeypatch, damage):
    source = make(tmp_path / "s", {"a.bin": b"right"})
    first = publish(md, source, copy=damage != "in place")
    if damage == "edit":
        stored(first, "a.bin").write_bytes(b"wrong")
    elif damage == "remove":
        shutil.rmtree(stored(first))
    elif damage == "no links":
        monkeypatch.setattr("os.link", lambda *_: open(tmp_path))  # noqa: SIM115 - raises an OSError
    copy = stored(publish(md, source), "a.bin")
    assert (copy.read_bytes(), copy.stat().st_nlink) == (b"right", 1)


@pytest.mark.parametrize("copy", [True, False])
def test_adding_gives_the_version_that_publishing_all_files_would(md, tmp_path, copy):
    reading = {"key": "id", "options": {"types": {"zip": "string"}}}
    publish(md, make(tmp_path / "old", {"1.csv": JANUARY, "3.csv": b"id,zip\n0,0\n"}), copy=copy, **reading)
    publish(md, make(tmp_path, {"2.csv": FEBRUARY}) / "2.csv", add=True)
    added = publish(md, make(tmp_path / "new", {"3.csv": b"id,zip\n3,30\n"}), add=True)
    whole = make(tmp_path / "all", {"1.csv": JANUARY, "2.csv": FEBRUARY, "3.csv": b"id,zip\n3,30\n"})
    expected = md.draft("dataset", "whole", data=whole, **reading)
    shutil.rmtree(tmp_path / "old")
    assert (added.digest, md.open(added).manifest) == (expected.digest, md.open(expected).manifest)
    assert md.open(added).to_arrow().to_pydict() == {"id": [1, 2, 3], "zip": ["10", "20", "30"]}


def test_what_cannot_be_added_is_refused(md, tmp_path):
    source = make(tmp_path / "s", {"1.csv": JANUARY})
    with pytest.raises(InvalidValue, match="no version with files"):
        publish(md, source, add=True)
    publish(md, source, key="id")
    for data, arguments in (({"id": [2]}, {}), (source, {"copy": False}), (source, {"uri": str(tmp_path / "u")})):
        with pytest.raises(InvalidValue, match="takes no frame"):
            publish(md, data, add=True, **arguments)
    with pytest.raises(WrongKey):
        publish(md, make(tmp_path / "twice", {"2.csv": JANUARY}), add=True)
    with pytest.raises(ContentError, match="both a file and a directory"):
        publish(md, make(tmp_path / "below", {"1.csv/2.csv": FEBRUARY}), add=True)
    assert len(md.versions("d")) == 1


def test_of_two_concurrent_additions_one_is_refused_and_none_loses_files(md, tmp_path, monkeypatch):
    from synod.datasets.content.publishing import publisher

    def overtaken(*arguments, **options):
        monkeypatch.setattr(publisher, "write", write)
        publish(md, make(tmp_path / "b", {"b.bin": b"b"}), add=True)
        return write(*arguments, **options)

    publish(md, make(tmp_path / "a", {"a.bin": b"a"}))
    write = publisher.write
    monkeypatch.setattr(publisher, "write", overtaken)
    with pytest.raises(WrongState, match=r"d@1\.1\.0 was published meanwhile"):
        publish(md, make(tmp_path / "c", {"c.bin": b"c"}), add=True)
    assert list(contents(stored(publish(md, tmp_path / "c", add=True))).keys() ^ {"a.bin", "b.bin", "c.bin"}) == []


def test_no_file_is_carried_over_to_a_place_outside_the_new_version(md, tmp_path):
    honest = publish(md, make(tmp_path, {"a.bin": b"a"}) / "a.bin")
    (file,) = honest.custom[MANIFEST]["files"]
    manifest = honest.custom[MANIFEST] | {"files": [file | {"name": str(tmp_path / "outside.bin")}]}
    md.draft("dataset", "d", uri=honest.uri, digest=honest.digest, properties={MANIFEST: manifest}, publish="patch")
    with pytest.raises(ContentError, match="not a relative path"):
        publish(md, tmp_path / "a.bin", add=True)
    assert not (tmp_path / "outside.bin").exists()


def test_a_url_is_copied_on_request(md, web):
    make(web.root, {"t.csv": JANUARY})
    assert publish(md, web.url("t.csv")).uri == web.url("t.csv")
    assert stored(publish(md, web.url("t.csv"), copy=True)).read_bytes() == JANUARY


@pytest.mark.parametrize(
    "form",
    ["http://ada:HIDDEN@{}", "http://HIDDEN@{}", "http://{}?X-Amz-Signature=HIDDEN", "http://{}?sv=1&sig=HIDDEN",
     "http://{}?access_token=HIDDEN"],
)  # fmt: skip
def test_the_secret_of_a_url_is_never_stored(md, web, form):
    make(web.root, {"t.csv": JANUARY})
    url = form.format(web.url("t.csv").removeprefix("http://"))
    assert stored(publish(md, url)).read_bytes() == JANUARY
    md.define_type("Data")
    plain = md.put_artifact("Data", uri="s3://bucket/token=the/part.csv?versionId=1")
    for store in (
        lambda: publish(md, url, copy=False),
        lambda: publish(md, web.root / "t.csv", uri=url),
        lambda: md.draft("dataset", "d", uri=url),
        lambda: md.put_artifact("Data", uri=url),
        lambda: md.update(plain, uri=url),
        lambda: declare_output(md, url),
        lambda: md.relocate("s3://bucket/", url, force=True),
    ):
        with pytest.raises(InvalidValue, match="never stored") as refusal:
            store()
        assert "HIDDEN" not in str(refusal.value)
    version = publish(md, url, properties={"source": url})
    assert version.custom["source"] == url.replace("HIDDEN", "REDACTED")
    md.update(md.draft("dataset", "d"), properties={"sources": [{"url": url}]})
    md.package("p", [version], properties={"source": url})
    assert not any(b"HIDDEN" in item.key + item.value for item in md.store.range(""))


def test_a_refused_publication_leaves_no_copy(md, tmp_path):
    source = make(tmp_path / "s", {"a.bin": b"a"})
    first = publish(md, source)
    with pytest.raises(InvalidValue, match="not a split"):
        md.draft("split", "d", data=source)
    with pytest.raises(WrongState):
        publish(md, source, of=[md.draft("dataset", "unpublished")])
    assert list(stored(first).parent.iterdir()) == [stored(first)]
    assert contents(stored(first)) == contents(source)


def test_an_object_that_was_overwritten_in_a_bucket_is_not_reused(md, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_DATA_FOLDER", f"memory://{tmp_path.name}/")
    source, bucket = make(tmp_path / "s", {"a.bin": b"right"}), fsspec.filesystem("memory")
    first = publish(md, source)
    while now_ms() <= first.create_time_ms:
        pass
    bucket.pipe(f"{first.uri}a.bin", b"wrong")
    assert bucket.cat(f"{publish(md, source).uri}a.bin") == b"right"


def test_an_overwritten_object_is_noticed_although_its_time_has_whole_seconds(md, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_DATA_FOLDER", f"memory://{tmp_path.name}/")
    source, bucket = make(tmp_path / "s", {"a.bin": b"right"}), fsspec.filesystem("memory")
    first = publish(md, source)
    bucket.pipe(f"{first.uri}a.bin", b"wrong")
    monkeypatch.setattr("synod.filestore.reuse.modified_ms", lambda *_: first.create_time_ms // 1000 * 1000)
    assert bucket.cat(f"{publish(md, source).uri}a.bin") == b"right"


def test_an_inherited_format_leaves_out_no_new_rows(md, tmp_path):
    source = make(tmp_path / "s", {"1.csv": JANUARY, "known.jsonl": b'{"id": 0}\n'})
    publish(md, source, options={"format": "csv"})
    publish(md, make(tmp_path, {"2.csv": FEBRUARY}) / "2.csv", add=True)
    added = make(tmp_path, {"3.jsonl": b'{"id": 3}\n'}) / "3.jsonl"
    with pytest.raises(ContentError, match=r"would lack the rows of 3\.jsonl\."):
        publish(md, added, add=True)
    assert len(md.open(publish(md, added, add=True, options={"format": "csv"}))) == 2


@pytest.mark.filterwarnings("ignore::synod.datasets.content.DataWarning")
def test_inherited_splits_leave_out_no_new_rows(md, tmp_path):
    source = make(tmp_path / "s", {"train.csv": JANUARY, "test.csv": FEBRUARY, "sample.csv": JANUARY})
    publish(md, source, options={"splits": True})
    publish(md, make(tmp_path, {"train-2.csv": FEBRUARY}) / "train-2.csv", add=True)
    with pytest.raises(ContentError, match=r"would lack the rows of more\.csv\."):
        publish(md, make(tmp_path, {"more.csv": FEBRUARY}) / "more.csv", add=True)


@pytest.mark.parametrize(
    ("old", "misfit", "fit", "problem"),
    [
        (["year=1/a.csv"], "b.csv", "year=2/b.csv", "no value in the partition column 'year'"),
        (["cat/1.png", "dog/1.png"], "2.png", "cat/2.png", "lack the labels"),
        (["train/a/1.png", "train/b/1.png", "test/a/1.png"], "a/2.png", "train/a/2.png", "in no split"),
        (["a.csv"], "b.jsonl", "b.csv", "is a table"),
    ],
)
def test_added_files_must_fit_the_layout(md, tmp_path, *, old, misfit, fit, problem):
    publish(md, make(tmp_path / "old", dict.fromkeys(old, JANUARY)))
    with pytest.raises(ContentError, match=problem):
        publish(md, make(tmp_path / "misfit", {misfit: FEBRUARY}), add=True)
    assert len(md.open(publish(md, make(tmp_path / "fit", {fit: FEBRUARY}), add=True))) == len(old) + 1


def test_the_source_that_mlflow_records_for_a_data_set_has_no_signature():
    source = '{"url": "https://ada:HIDDEN@host/t.csv?X-Amz-Signature=HIDDEN&v=2"}'
    stored_source = dataset_fields("1", Dataset("t", "1a", "http", source))["custom"]["source"]
    assert stored_source == source.replace("HIDDEN", "REDACTED")
