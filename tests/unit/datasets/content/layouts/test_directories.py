"""Directories as Hive, Spark and Hugging Face lay them out."""

import pickle
from decimal import Decimal

import fsspec
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds
import pytest

from synod.datasets.content import ContentError, DataWarning, NoData, NotATable, manifest
from synod.filestore.sources import local_path

pytestmark = pytest.mark.heavy


def splits(data):
    return {name: part.to_arrow()["x"].to_pylist() for name, part in data.splits.items()}


@pytest.mark.parametrize("path", ["rel", "./rel/", "rel/../rel", "~/rel"])
def test_a_relative_path_is_published_as_an_absolute_uri(md, tmp_path, monkeypatch, path):
    (tmp_path / "rel").mkdir()
    (tmp_path / "rel" / "a.csv").write_text("x\n1\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    versions = [md.draft("dataset", "d", data=path), md.draft("dataset", "d", data=path, uri="copy")]
    monkeypatch.chdir("/")
    assert [list(md.open(each)) for each in versions] == [[{"x": 1}]] * 2


@pytest.mark.parametrize("kind", ["parquet", "csv", "ipc"])
def test_partitions_are_read_as_pyarrow_reads_them(md, tmp_path, kind):
    table = pa.table({"x": [1, 2, 3], "year": [2023, 2024, 2024], "city": ["São Paulo/SP", None, "a=b"]})
    root = tmp_path / "hive"
    ds.write_dataset(table, root, format=kind, partitioning=["year", "city"], partitioning_flavor="hive")
    theirs, data = ds.dataset(root, format=kind, partitioning="hive"), md.open(md.draft("dataset", "d", data=root))
    assert data.to_arrow().sort_by("x").equals(theirs.to_table().sort_by("x"))
    assert data.to_arrow(["x"], (pc.field("year") == 2023) | (pc.field("x") == 3))["x"].to_pylist() == [1, 3]
    for path in root.glob("year=2023/*/*"):
        path.unlink()  # a partition that the filter excludes is not opened
    assert data.to_arrow(["year"], [("year", ">", 2023)]).to_pydict() == {"year": [2024, 2024]}


def test_partition_values_lose_nothing(directory):
    files = {"zip=00123/_n=1/a.parquet": {"x": [1]}, "zip=123/_n=12345678901/a.parquet": {"x": [2]}}
    assert directory(files).to_arrow().to_pydict() == {"x": [1, 2], "zip": ["00123", "123"], "_n": [1, 12345678901]}
    assert directory(files, types={"zip": int}).to_arrow()["zip"].to_pylist() == [123, 123]
    assert list(directory({"x=1/a.parquet": {"x": [1]}})) == [{"x": 1}]
    with pytest.warns(DataWarning, match="differs from the directory names"):
        directory({"x=1/a.parquet": {"x": [2]}})


@pytest.mark.parametrize("part", ["part-0.snappy.parquet", "000000_0"])
def test_markers_and_checksums_are_not_rows(directory, part):
    files = {part: {"x": [1]}, "_SUCCESS": "", f".{part}.crc": "?", "_metadata": "?", "README.md": "# Card"}
    assert list(directory(files)) == [{"x": 1}]
    with pytest.warns(DataWarning, match="underscore"):
        assert len(directory(files | {"_temporary/0/a.parquet": {"x": [2]}})) == 1


def test_files_with_other_columns_or_types_are_unified_without_loss(directory):
    data = directory({"a.parquet": {"x": [1]}, "b.parquet": {"x": [0.5], "y": ["b"]}})
    assert list(data) == [{"x": 1, "y": None}, {"x": 0.5, "y": "b"}]
    with pytest.raises(NotATable, match=r"a\.parquet"):
        directory({"a.parquet": {"x": [2**53 + 1]}, "b.parquet": {"x": [0.5]}})


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        (["data/train-00000-of-00001.csv", "data/extra-00000-of-00001.csv"], {"train": [0], "extra": [1]}),
        (["train/a.csv", "train/test.csv", "val/a.csv"], {"train": [0, 1], "validation": [2]}),
        (["my_train.csv", "dev1.csv", "eval.csv"], {"train": [0], "validation": [1], "test": [2]}),
        (["Train.csv", "TEST.csv"], {"train": [0], "test": [1]}),
        (["env=my_dev/a.csv", "env=my_test/a.csv", "env=prod/a.csv"], {}),
        (["train.csv"], {"train": [0]}),
        (["contest.csv", "trains.csv"], {}),
        (["test_results.csv", "results.csv"], {}),
        (["split=train/a.csv", "split=test/a.csv"], {}),
    ],
)
def test_splits_are_found_by_name(directory, names, expected):
    data = directory({name: f"x\n{number}\n" for number, name in enumerate(names)} | {"README.md": "# Card"})
    assert splits(data) == expected
    assert sum(map(len, data.splits.values() or [data])) == len(names)


def test_splits_are_merged_only_on_request(directory):
    files = {"train.csv": "x,label\n1,a\n2,b\n", "test.csv": "x\n3\n"}
    data = directory(files)
    for read in (data.to_arrow, data.by_row, lambda: len(data)):
        with pytest.raises(ContentError, match="splits train, test"):
            read()
    test = pickle.loads(pickle.dumps(data.split("test")))
    assert (test[:], [each.name for each in test.files]) == ([{"x": 3, "label": None}], ["test.csv"])
    with pytest.raises(NoData, match="it has train, test"):
        data.split("dev")
    with pytest.raises(NotATable, match=r"lack the rows of sample\.csv.*--no-splits.*--splits"):
        directory(files | {"sample.csv": "y\n1\n"})
    with pytest.warns(DataWarning, match=r"sample\.csv: in no split"):
        assert list(directory(files | {"sample.csv": "y\n1\n"}, splits=True).splits) == ["train", "test"]
    assert len(directory({"train.csv": "x\n1\n", "test.csv": "x\n2\n"}, splits=False)) == 2


CARD = """---
configs:
- config_name: en
  data_files:
  - {split: fit, path: "en/[ab]*"}
  - {split: held_out, path: ["**/c.csv"]}
- config_name: fr
  data_dir: fr
---
"""


def test_a_card_declares_configurations_and_splits(directory):
    files = {"README.md": CARD, "en/a.csv": "x\n1\n", "en/c.csv": "x\n2\n", "fr/test.csv": "x\n3\n"}
    assert splits(directory(files, config="en")) == {"fit": [1], "held_out": [2]}
    assert splits(directory(files, config="fr")) == {"test": [3]}
    with pytest.warns(DataWarning, match="en, fr: set config"):
        assert not directory(files).is_table


def test_a_mixed_directory_warns_about_skipped_files(directory):
    files = {"a.csv": "x\n1\n", "b.csv": "x\n2\n", "plot.png": "?"}
    with pytest.warns(DataWarning, match=r"plot\.png: not csv"):
        assert len(directory(files)) == 2
    assert len(directory(files, format="csv")) == 2
    with pytest.warns(DataWarning, match="without a table, because b.csv has the columns"):
        assert not directory(files | {"b.csv": "y\n2\n"}).is_table
    with pytest.warns(DataWarning, match="Delta Lake"):
        assert not directory({"a.parquet": {"x": [1]}, "_delta_log/0.crc": "{}"}).is_table
    assert len(directory({"1.png": "?", "1.txt": "a caption"})) == 2


def test_links_are_followed_and_broken_ones_reported(md, tmp_path):
    root = tmp_path / "root"
    for path in (root, tmp_path / "other"):
        path.mkdir()
    (tmp_path / "other" / "a.csv").write_text("x\n1\n")
    (root / "linked").symlink_to("../other")
    (root / "gone.csv").symlink_to("nothing")
    with pytest.warns(DataWarning, match="broken symbolic links were left out: gone.csv"):
        data = md.open(md.draft("dataset", "d", data=root))
    assert (list(data), len(data.warnings)) == ([{"x": 1}], 1)
    (tmp_path / "other" / "back").symlink_to(root)
    with pytest.raises(ContentError, match="cycle"):
        md.draft("dataset", "d", data=root)


def test_a_remote_directory_is_listed(md, tmp_path):
    files = {"y=1/a.csv": b"x\n5\n", "_SUCCESS": b"", ".a.crc": b"?"}
    fsspec.filesystem("memory").pipe({f"/{tmp_path.name}/{name}": content for name, content in files.items()})
    assert list(md.open(md.draft("dataset", "d", data=f"memory://{tmp_path.name}"))) == [{"x": 5, "y": 1}]


def test_a_large_manifest_falls_back_to_the_default_location(md, web, tmp_path, monkeypatch):
    monkeypatch.setattr(manifest.Manifest, "fits", lambda _: False)
    (web.root / "a.csv").write_text("x\n1\n")
    with pytest.warns(DataWarning, match="every reader needs"):
        remote = md.draft("dataset", "d", data=web.root, uri=web.url(""))
    frame = md.draft("dataset", "d", data={"x": [1]})
    assert list(md.open(remote)) == list(md.open(frame)) == [{"x": 1}]
    manifests = (tmp_path / "data").rglob(".synod-manifest-*")
    assert sorted(path.parent for path in manifests) == [tmp_path / "data", local_path(frame.uri).parent]


@pytest.mark.parametrize(
    ("names", "message"),
    [
        (["train_test.csv", "test.csv"], "train_test.csv: in several splits"),
        (["train/a.csv", "test/a.csv", "train/test/b.csv"], "train/test/b.csv: in several splits"),
        (["train.csv", "holdout.csv"], "train.csv: .*merged"),
    ],
)
def test_overlapping_or_merged_splits_are_refused(directory, names, message):
    files = dict.fromkeys(names, "x\n1\n")
    with pytest.raises(NotATable, match=message):
        directory(files)
    assert len(directory(files, splits=False)) == len(names)


def test_decimals_are_not_rounded_to_match_floats_in_another_file(directory):
    with pytest.raises(NotATable, match=r"a.parquet.*'x'"):
        directory({"a.parquet": {"x": [Decimal("1234567890123456789.12")]}, "b.parquet": {"x": [1.5]}})


def test_the_lock_file_of_an_open_workbook_is_not_data(directory):
    assert list(directory({"a.csv": "x\n1\n", "~$a.xlsx": b"\x05alice   "})) == [{"x": 1}]


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("3.parquet", {"month": [3]}),
        ("3.jsonl", '{"month": 3}\n'),
        ("3.json", '[{"month": 3}]'),
        ("3.json", '{"month": 3}\n{"month": 4}\n'),
        ("3.orc", "ORC"),
    ],
)
def test_rows_in_another_format_than_most_are_refused_unless_the_format_is_named(directory, name, content):
    files = {"1.csv": "month\n1\n", "2.csv": "month\n2\n", name: content}
    with pytest.raises(NotATable, match=f"would lack the rows of {name}.*Nothing was published.*--format"):
        directory(files)
    assert directory(files, format="csv").to_arrow()["month"].to_pylist() == [1, 2]


@pytest.mark.parametrize("name", ["_2.csv", "_old/2.csv"])
def test_rows_under_a_name_with_an_underscore_are_refused_unless_the_format_is_named(directory, name):
    files = {"1.csv": "month\n1\n", name: "month\n2\n", "_temporary/3.csv": "month\n3\n"}
    with pytest.raises(NotATable, match=f"would lack the rows of {name}\\. .*underscore.*--format"):
        directory(files)
    with pytest.warns(DataWarning, match="underscore"):
        assert directory(files, format="csv").to_arrow()["month"].to_pylist() == [1]


def test_a_description_beside_a_table_holds_no_rows(directory):
    files = {f"{month}.parquet": {"month": [month]} for month in (1, 2, 3)}
    with pytest.warns(DataWarning, match="left out"):
        data = directory(files | {"schema.json": '{\n  "fields": [{"name": "month"}]\n}', "notes.txt": "by month"})
    assert data.to_arrow()["month"].to_pylist() == [1, 2, 3]
