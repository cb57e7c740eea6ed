"""For every kind of source, a package's splits give exactly their samples, with their annotations."""

import pickle
import random
import sys
from types import SimpleNamespace

import pytest

from synod.datasets.content import ContentError, Data, DataWarning, NoData, WrongKey
from synod.datasets.content.samples import Shard
from synod.metadata import InvalidValue

SOURCES = [
    "frame",
    "frame without a key",
    "csv",
    "partitions",
    "table in splits",
    "files",
    "classes",
    "classes in splits",
    "metadata",
    "metadata by id",
    "text files",
    "remote classes",
]


def write(root, files):
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(content)
    return root


def publish(md, kind, name, of=(), **arguments):
    return md.publish(md.draft(kind, name, of=of, **arguments))


def make_source(md, kind, root, count, web):
    """Publish samples. Return the version, the key column and keys for its parts, and each sample's key."""
    ids = list(range(count))

    def csv(rows):
        return "id,text\n" + "".join(f"{n},t{n}\n" for n in rows)

    if kind in SOURCES[:5]:
        data = {
            "csv": lambda: write(root, {"t.csv": csv(ids)}) / "t.csv",
            "partitions": lambda: write(root, {f"p={p}/t.csv": csv(ids[p::2]) for p in range(2)}),
            "table in splits": lambda: write(root, {"train.csv": csv(ids[::2]), "test.csv": csv(ids[1::2])}),
        }.get(kind, lambda: {"id": ids, "text": [f"t{n}" for n in ids]})()
        return publish(md, "dataset", "d", data=data, key=None if "without" in kind else "id"), "id", ids
    pattern = {"files": "{n}.bin", "text files": "{c}/{n}.txt", "classes in splits": "{s}/{c}/{n}.png"}
    pattern |= dict.fromkeys(["metadata", "metadata by id"], "images/{n}.png")
    names = [
        pattern.get(kind, "{c}/{n}.png").format(n=n, c=("cat", "dog")[n % 2], s=("train", "test")[n // 2 % 2])
        for n in ids
    ]
    files = {name: f"content of {name}" for name in names}
    if "metadata" in kind:
        files["images/metadata.csv"] = "file_name,id\n" + "".join(f"{n}.png,{n}\n" for n in ids)
    uri = web.url(f"{write(web.root / root.name, files).name}/") if "remote" in kind else ""
    version = publish(md, "dataset", "d", data=write(root, files), uri=uri)
    return (version, "id", ids) if kind == "metadata by id" else (version, "name", names)


def read_everywhere(samples, monkeypatch, rng):
    """Return what all workers of all ranks read, by iteration or in batches, each from its own copy."""
    ranks, workers, size, seen = rng.randint(1, 3), rng.randint(1, 3), rng.randint(1, 4), []
    iterate, seed = rng.random() < 0.5, rng.choice([None, 5])
    for rank in range(ranks):
        for worker in range(workers):
            info = SimpleNamespace(id=worker, num_workers=workers)
            monkeypatch.setitem(sys.modules, "torch.utils.data", SimpleNamespace(get_worker_info=lambda i=info: i))
            shard = pickle.loads(pickle.dumps(samples)).shard(seed=seed, rank=rank, world_size=ranks)
            batches = [range(len(shard))[n : n + size] for n in range(0, len(shard), size)][worker::workers]
            seen += shard if iterate else [each for batch in batches for each in shard.__getitems__(batch)]
    monkeypatch.delitem(sys.modules, "torch.utils.data")
    return seen


@pytest.mark.heavy
@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in range(1, 10))])
@pytest.mark.parametrize("kind", SOURCES)
def test_splits_give_exactly_their_samples_with_their_annotations(md, tmp_path, web, monkeypatch, *, kind, seed):
    rng = random.Random(f"{kind} {seed}")
    data, key, keys = make_source(md, kind, tmp_path / "source", rng.randint(8, 20), web)

    def part(kind, name, rows, *columns, **arguments):
        table = dict(zip((key, *columns), map(list, zip(*rows, strict=True)), strict=True))
        return publish(md, kind, name, [data], data=table, key=key, **arguments)

    grades = {each: rng.randrange(100) for each in rng.sample(keys, 5)}
    boxes = [(rng.choice(keys), n) for n in range(12)]
    assigned = {each: "ab"[n % 2] for n, each in enumerate(rng.sample(keys, len(keys) - 1))}
    members = {name: [each for each in assigned if assigned[each] == name] for name in "ab"}
    notes = [
        part("annotation", "grades", grades.items(), "grade"),
        part("annotation", "boxes", boxes, "x", unique=False),
    ]
    lists = [part("split", name, zip(members[name])) for name in "ab"]
    by_column = md.open(md.package("p", [data, *notes, part("split", "parts", assigned.items(), "part")]))
    by_lists = md.open(md.package("q", [data, *notes, *lists]))
    assert sorted(by_column.splits) == sorted(by_lists.splits) == ["a", "b"]
    views = [(name, package.split(name)) for name in "ab" for package in (by_column, by_lists)]
    if kind != "table in splits":  # those are never merged unless one is selected
        views.append(("a", md.open(md.package("r", [data, *notes, lists[0]]))))
    for name, view in views:
        samples = view.by_file() if kind == "text files" else view
        assert len(view) == len(members[name])
        seen = read_everywhere(samples, monkeypatch, rng)
        assert sorted(each[key] for each in seen) == sorted(each[key] for each in samples) == sorted(members[name])
        for each in seen:
            assert each["grade"] == grades.get(each[key])
            assert each["x"] == [x for owner, x in boxes if owner == each[key]]
            assert each["content"] == f"content of {each['name']}".encode() if "name" in each else each["text"]


@pytest.fixture
def images(md, tmp_path):
    return publish(md, "dataset", "images", data=write(tmp_path / "i", {f"{c}/1.png": c for c in ("cat", "dog")}))


@pytest.mark.parametrize("table", [{"path": ["./cat/1.png"]}, {"text": ["cat\\1.png"]}])
def test_files_are_keyed_by_relative_path_without_a_declared_key(md, images, table):
    package = md.open(md.package("p", [images, publish(md, "split", "s", [images], data=table)]))
    assert list(package) == [{"name": "cat/1.png", "content": b"cat", "label": 0, "label_name": "cat"}]
    assert [file.name for file in package.files] == ["cat/1.png"]
    with pytest.raises(NoData):
        package.open("dog/1.png")


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("kind", "arguments", "message"),
    [
        ("split", {"data": {"name": ["i/cat/1.png"]}}, "names 'i/cat/1.png', and none of the files"),
        ("split", {"data": {"id": [1]}, "key": "id"}, "keyed by relative path"),
        ("split", {"data": {"name": ["cat/1.png"], "weight": [0.5]}}, "does not name 'dog/1.png'"),
        ("split", {"uri": "file:///missing.csv"}, "no digest"),
        ("split", {"data": {"a": ["cat/1.png"], "b": [1]}}, "no column names the files"),
        ("annotation", {"data": {"name": ["cat/1.png"] * 2, "b": [1, 2]}}, "unique=False"),
    ],
)
def test_a_part_that_does_not_fit_the_files_is_refused(md, images, kind, arguments, message):
    package = md.open(md.package("p", [images, publish(md, kind, "part", [images], **arguments)]))
    for read in (len, list, lambda data: data.shard(), lambda data: data.files):
        with pytest.raises(WrongKey, match=message):
            read(package)


@pytest.mark.parametrize(
    ("table", "message"),
    [
        ({"id": [7, 8]}, "names 7, and none of the rows, such as 1"),
        ({"id": [7], "part": ["train"]}, "none of the rows"),
        ({"id": [1], "weight": [0.5]}, "does not name 2"),
    ],
)
def test_a_split_that_does_not_fit_the_rows_is_refused(md, table, message):
    rows = publish(md, "dataset", "d", data={"id": [1, 2]}, key="id")
    package = md.open(md.package("p", [rows, publish(md, "split", "s", [rows], data=table)]))
    for view in (package, *package.splits.values()):
        for read in (len, list, Data.to_arrow, lambda data: list(data.shard())):
            with pytest.raises(WrongKey, match=message):
                read(view)


def test_an_annotation_that_names_no_row_warns(md):
    rows = publish(md, "dataset", "d", data={"id": [1]}, key="id")
    package = md.open(md.package("p", [rows, publish(md, "annotation", "a", [rows], data={"id": [7], "x": [1]})]))
    with pytest.warns(DataWarning, match="none of the rows"):
        assert package.to_arrow().to_pylist() == [{"id": 1, "x": None}]


def test_a_filter_may_exclude_the_rows_that_a_split_names_or_does_not_name(md):
    rows = publish(md, "dataset", "d", data={"id": [1, 2]}, key="id")
    first = md.open(md.package("p", [rows, publish(md, "split", "s", [rows], data={"id": [1]})]))
    assert first.to_arrow(filters=[("id", "==", 2)]).num_rows == 0
    uses = md.open(md.package("q", [rows, publish(md, "split", "u", [rows], data={"id": [1], "use": ["fit"]})]))
    assert uses.to_arrow(["id"], [("use", "==", "fit")]).to_pylist() == [{"id": 1}]
    assert list(uses.split("fit")) == [{"id": 1, "use": "fit"}]


def test_a_split_without_any_key_is_refused_and_the_data_sets_key_is_the_default(md):
    part = publish(md, "split", "part", data={"id": [1]})
    keyless, keyed = (publish(md, "dataset", "d", data={"id": [1, 2]}, key=key) for key in (None, "id"))
    with pytest.raises(WrongKey, match="neither it nor the data set has a key"):
        len(md.open(md.package("p", [keyless, part])))
    assert list(md.open(md.package("p", [keyed, part]))) == [{"id": 1}]


def test_whole_files_of_a_table_cannot_bypass_a_split_of_its_rows(md):
    data = publish(md, "dataset", "d", data={"id": [1, 2]}, key="id")
    with pytest.raises(WrongKey):
        md.open(md.package("p", [data, publish(md, "split", "s", [data], data={"id": [1]})])).by_file()


@pytest.mark.parametrize(
    ("kind", "arguments", "message", "count"),
    [
        ("split", {"data": {"name": ["cat/1.png", "cat/2.png"]}}, "1 of its keys name no sample", 1),
        ("annotation", {"uri": "file:///masks/"}, "is not joined", 2),
    ],
)
def test_a_part_that_may_not_do_what_was_meant_warns(md, images, *, kind, arguments, message, count):
    with pytest.warns(DataWarning, match=message):
        assert len(md.open(md.package("p", [images, publish(md, kind, "part", [images], **arguments)]))) == count


def test_a_split_without_data_is_refused_when_it_is_read(md, images):
    package = md.open(md.package("p", [images, publish(md, "split", "s", [images], properties={"seed": 1})]))
    with pytest.raises(WrongKey, match="has no data"):
        len(package)


def test_a_split_that_the_directory_and_the_package_both_name_has_no_sample_that_either_sets_aside(md, tmp_path):
    (source := tmp_path / "source").mkdir()
    (source / "train.csv").write_text("id\n1\n2\n")
    (source / "test.csv").write_text("id\n3\n")
    rows = publish(md, "dataset", "d", data=source, key="id")
    parts = publish(md, "split", "s", [rows], data={"id": [1, 2], "split": ["train", "validation"]})
    train = md.open(md.package("p", [rows, parts])).split("train")
    assert [row["id"] for row in train] == [row["id"] for row in train.split("train")] == [1]
    assert [row["id"] for row in train.split("validation")] == [2]


def test_only_an_annotation_may_have_several_rows_per_key(md):
    with pytest.raises(InvalidValue, match="annotation"):
        md.draft("dataset", "d", data={"id": [1, 1]}, key="id", unique=False)


def test_a_shard_of_a_package_is_of_one_split(md, tmp_path):
    images = publish(md, "dataset", "i", data=write(tmp_path / "i", {"1.png": "a", "2.png": "b"}))
    rows = publish(md, "dataset", "d", data={"id": [1, 2]}, key="id")
    halves = publish(md, "split", "halves", [rows], data={"id": [1, 2], "part": ["train", "test"]})
    names = [each["name"] for each in md.open(images)]
    parts = ["train"] + ["test"] * (len(names) - 1)
    of_files = publish(md, "split", "of-files", [images], data={"name": names, "split": parts})
    packages = [md.open(md.package("p", pair)) for pair in ([rows, halves], [images, of_files])]
    for package in packages:
        with pytest.raises(ContentError, match="would mix the splits train, test"):
            package.shard()
        assert len(package.split("train").shard()) == 1
    assert len(packages[0].by_row(filters=[("part", "==", "train")]).shard()) == 1


def test_a_split_of_another_part_does_not_undo_the_first_selection(md):
    rows = publish(md, "dataset", "d", data={"id": [1, 2]}, key="id")
    halves = publish(md, "split", "halves", [rows], data={"id": [1, 2], "part": ["train", "test"]})
    folds = publish(md, "split", "folds", [rows], data={"id": [1, 2], "fold": [0, 0]})
    train = md.open(md.package("p", [rows, halves, folds])).split("train")
    assert list(train.splits) == ["train", "test"]
    with pytest.raises(NoData, match="different parts"):
        train.split("0")


def test_a_loader_s_batches_use_the_indexing_of_a_subclass(md, images):
    class Labels(Data):
        def __getitem__(self, index):
            return super().__getitem__(index)["label"]

    class Names(Shard):
        def __getitem__(self, index):
            return super().__getitem__(index)["name"]

    assert Labels(images).__getitems__([1, 0]) == [1, 0]
    assert Names(md.open(images).by_file(), None, 0, 1, "keep").__getitems__([1]) == ["dog/1.png"]
