"""Class directories and metadata files label the samples of a directory."""

import base64
import json
import pickle
from pathlib import Path

import pytest

from synod.datasets.content import DataWarning, NotATable, upload
from synod.datasets.content.manifest import MANIFEST
from tests.formats import __file__ as formats

pytestmark = pytest.mark.heavy


def images(*names):
    return {name: name for name in names}


def file(name):
    return {"name": name, "content": name.encode()}


def test_lines_of_text_get_the_class_of_their_directory(directory):
    data = directory({"pos/1.txt": 'Good, "very".\nYes, 2', "neg/1.txt": "Dull, long\nNo, 1", "neg/2.txt": "007"})
    assert data.classes == ("neg", "pos")
    assert data.to_arrow(["text", "label"]).to_pydict() == {
        "text": ["Dull, long", "No, 1", "007", 'Good, "very".', "Yes, 2"],
        "label": [0, 0, 0, 1, 1],
    }
    assert len(data.by_row(filters=[("label_name", "==", "pos")])) == 2
    assert data.by_file()[1] == {"name": "neg/2.txt", "content": b"007", "label": 0, "label_name": "neg"}


@pytest.mark.parametrize("suffix", ["JPG", "wav", "txt"])
@pytest.mark.parametrize("path", ["{split}/{kind}/1", "{kind}/{split}/1", "all/{split}/{kind}/raw/1"])
def test_classes_have_the_same_numbers_in_all_splits(directory, path, suffix):
    pairs = ("train", "cat"), ("train", "dog"), ("val", "dog")
    data = directory(images(*(f"{path.format(split=split, kind=kind)}.{suffix}" for split, kind in pairs)))
    labels = {name: [each["label"] for each in split] for name, split in data.splits.items()}
    assert (labels, data.split("validation").classes) == ({"train": [0, 1], "validation": [1]}, ("cat", "dog"))


@pytest.mark.parametrize("suffix", ["png", "txt"])
def test_a_class_named_like_a_split_stays_in_its_own_split(directory, suffix):
    data = directory(
        images(*(f"{split}/{kind}/1.{suffix}" for split in ("train", "test") for kind in ("car", "train")))
    )
    assert [[each["label_name"] for each in split] for split in data.splits.values()] == [["car", "train"]] * 2


@pytest.mark.parametrize("names", [("train/1.png", "test/2.png"), ("a/1.png", "a/2.png"), ("a/1.bin", "b/1.bin")])
def test_other_directories_are_not_classes_and_keep_the_earlier_layout(directory, names):
    data = directory(images(*names))
    assert (list(data.by_file(all_files=True)), data.manifest.layout) == ([file(name) for name in sorted(names)], 2)


@pytest.mark.parametrize(
    ("files", "warning", "labels"),
    [
        (images("1.png", "a/1.png", "b/c/1.png"), "different depths", [None, "a", "c"]),
        (images("1.txt", "a/1.txt", "b/1.txt"), "different depths", [None, "a", "b"]),
        ({"a/1.csv": "x\n1\n", "b/1.csv": "x\n2\n"}, "which of a, b", ["a", "b"]),
        ({"a/1.txt": "x,y\n1,2\n", "b/1.txt": "x,y\n3,4\n"}, "which of a, b", ["a", "b"]),
    ],
)
def test_doubtful_classes_warn_until_the_option_decides(directory, files, warning, labels):
    with pytest.warns(DataWarning, match=warning):
        assert not directory(files).classes
    assert "label" not in directory(files, labels=False)[0]
    assert [each["label_name"] for each in directory(files, labels=True)] == labels


@pytest.mark.parametrize("files", [images("1.png"), {"1.csv": "x\n1\n"}, {"a/1.csv": "label\n1\n"}])
def test_impossible_labels_are_refused(directory, files):
    with pytest.raises(NotATable, match="labels"):
        directory(files, labels=True)


def test_a_stray_file_is_reported_and_is_no_sample(directory):
    with pytest.warns(DataWarning, match=r"a/Thumbs\.db: not a"):
        data = directory(images("a/1.png", "a/Thumbs.db", "b/1.png"))
    assert (len(data), len(data.files)) == (2, 3)


def test_a_stray_file_does_not_cost_text_files_their_labels(directory):
    with pytest.warns(DataWarning, match=r"words\.vocab: not"):
        data = directory(images("a/1.txt", "b/1.txt", "words.vocab"))
    assert [each["label_name"] for each in data] == ["a", "b"]


@pytest.mark.parametrize(
    "metadata",
    [
        {"metadata.csv": "file_name,age\n./b/1.png,3\na\\1.png,4\nb/1.png,5\n"},
        {"metadata.parquet": {"file_name": ["b/1.png", "a/1.png", "b/1.png"], "age": [3, 4, 5]}},
    ],
)
def test_each_metadata_row_is_a_sample(directory, metadata):
    data = directory(images("a/1.png", "b/1.png") | metadata)
    expected = [file("b/1.png") | {"age": 3}, file("a/1.png") | {"age": 4}, file("b/1.png") | {"age": 5}]
    assert list(data) == list(pickle.loads(pickle.dumps(data.shard()))) == expected


@pytest.mark.parametrize(
    "metadata",
    [
        {"train/metadata.csv": "file_name,text\n1.wav,a\n", "test/metadata.csv": "file_name,text\n1.wav,b\n"},
        {"metadata.csv": "file_name,text\ntrain/1.wav,a\ntest/1.wav,b\n"},
    ],
)
def test_metadata_follows_its_files_into_splits(directory, metadata):
    data = directory(images("train/1.wav", "test/1.wav") | metadata)
    assert list(data.split("train")) == [file("train/1.wav") | {"text": "a"}]
    assert list(data.split("test")) == [file("test/1.wav") | {"text": "b"}]


def test_a_row_may_name_several_files_and_keeps_its_own_columns(directory):
    row = {"file_name": "1.png", "name": "Rex", "mask_file_name": "2.png", "views": [{"file_names": ["3.png"]}]}
    (sample,) = directory(images("1.png", "2.png", "3.png") | {"metadata.jsonl": json.dumps(row)})
    others = {"mask": file("2.png"), "views": [{"files": [file("3.png")]}]}
    assert sample == {"file_name": "1.png", "content": b"1.png", "name": "Rex", **others}


@pytest.mark.parametrize(
    ("rows", "warning", "count"),
    [
        ("file_name,x\n1.png,1\n", r"2\.png: not in the metadata", 1),
        ("file_name,x\n1.png,1\n2.png,2\n../3.png,3\n,4\n", r"\.\./3\.png.*no file name.*left out", 2),
        ("image,x\n1.png,1\n", "not joined to the files", 3),
    ],
)
def test_metadata_that_does_not_match_the_files_is_reported(directory, rows, warning, count):
    with pytest.warns(DataWarning, match=warning):
        assert len(directory(images("1.png", "2.png") | {"metadata.csv": rows})) == count


def test_a_split_without_metadata_keeps_its_files(directory):
    with pytest.warns(DataWarning, match="split without metadata"):
        data = directory(images("train/1.png", "test/1.png") | {"train/metadata.csv": "file_name,x\n1.png,1\n"})
    assert list(data.split("test")) == [file("test/1.png")]


def test_only_new_uploads_get_labels(md, tmp_path):
    for kind in ("a", "b"):
        (tmp_path / "in" / kind).mkdir(parents=True)
        (tmp_path / "in" / kind / "1.png").write_text(kind)
    stored = upload(tmp_path / "in", str(tmp_path / "out"))
    new = stored.properties[MANIFEST]
    for manifest, label in (new, 0), ({"layout": 2, "files": new["files"]}, None), ({"files": new["files"]}, None):
        draft = md.draft("dataset", "d", uri=stored.uri, digest=stored.digest, properties={MANIFEST: manifest})
        assert md.open(draft)[0].get("label") == label


def test_stored_manifests_give_the_samples_that_they_gave_when_published(md, tmp_path):
    stored = json.loads(Path(formats).with_name("content-3.json").read_text(encoding="utf-8"))["labelled"]
    assert {each["manifest"]["layout"] for each in stored} == {2, 3}
    for number, each in enumerate(stored):
        root = tmp_path / str(number)
        for name, content in each["contents"].items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_bytes(base64.b64decode(content))
        properties = {MANIFEST: each["manifest"]}
        data = md.open(md.draft("dataset", "d", uri=f"{root.as_uri()}/", digest=each["digest"], properties=properties))
        assert json.loads(json.dumps(list(data), default=bytes.decode)) == each["samples"]
