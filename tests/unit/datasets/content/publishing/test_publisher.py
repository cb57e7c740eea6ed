"""Publishing frames and files with `md.draft(data=...)`."""

import hashlib
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pandas as pd
import pytest

from synod.datasets.content import Changed, ContentError, NoData, TooManyParts, WrongKey
from synod.filestore import listing
from synod.metadata import InvalidValue

pytestmark = pytest.mark.heavy

FRAME = pd.DataFrame({"x": [1, 2], "y": ["a", None]})


def path_of(artifact):
    return Path(unquote(urlsplit(artifact.uri).path))


def test_a_frame_is_written_with_its_digest(md, tmp_path):
    artifact = md.draft("dataset", "näme/x", data=FRAME)
    assert path_of(artifact).is_relative_to(tmp_path / "data" / "stores")
    assert artifact.digest == f"sha256:{hashlib.sha256(path_of(artifact).read_bytes()).hexdigest()}"
    assert md.open(artifact).to_arrow().to_pylist() == [{"x": 1, "y": "a"}, {"x": 2, "y": None}]
    assert [path.name for path in path_of(artifact).parent.iterdir()] == [path_of(artifact).name]


def test_versions_never_overwrite_each_other(md):
    first = md.draft("dataset", "d", data=FRAME)
    second = md.draft("dataset", "d", data=FRAME.head(1))
    again = md.draft("dataset", "d", data=FRAME)
    assert len({first.uri, again.uri, second.uri}) == 3
    assert first.digest == again.digest != second.digest
    assert len(md.open(first).to_arrow()) == 2


def test_a_file_stays_in_place_or_is_copied_to_the_uri(md, tmp_path):
    path = tmp_path / "my rows.csv"
    path.write_text("a\n1\n")
    assert md.draft("dataset", "d", data=path, copy=False).uri == path.as_uri()
    root = tmp_path / "shared"
    root.mkdir()
    copied = md.draft("dataset", "d", data=str(path), uri=str(root))
    exact = md.draft("dataset", "d", data=path, uri=(root / "exact.csv").as_uri())
    path.unlink()
    for artifact in (copied, exact):
        assert path_of(artifact).parent == root
        assert md.open(artifact).to_arrow().to_pydict() == {"a": [1]}


def test_an_unrelated_file_is_never_overwritten(md, tmp_path):
    taken = tmp_path / "taken.parquet"
    taken.write_text("unrelated content")
    with pytest.raises(Changed, match="another file"):
        md.draft("dataset", "d", data=FRAME, uri=taken.as_uri())
    assert taken.read_text() == "unrelated content"
    assert md.assets() == []


def test_remote_locations_are_written_and_read(md):
    artifact = md.draft("dataset", "d", data=FRAME, uri="memory://bucket/")
    assert artifact.uri.startswith("memory://bucket/d-")
    assert md.open(artifact).to_arrow(["x"]).to_pydict() == {"x": [1, 2]}
    linked = md.draft("dataset", "e", data=artifact.uri)
    assert (linked.uri, linked.digest) == (artifact.uri, artifact.digest)


def test_a_file_on_a_web_server_must_match_the_local_one(md, web, tmp_path):
    path = tmp_path / "t.csv"
    path.write_text("a\n1\n")
    (web.root / "t.csv").write_text("a\n2\n")
    with pytest.raises(Changed):
        md.draft("dataset", "d", data=path, uri=web.url("t.csv"))
    (web.root / "t.csv").write_text("a\n1\n")
    assert md.draft("dataset", "d", data=path, uri=web.url("t.csv")).uri == web.url("t.csv")
    assert md.open(md.draft("dataset", "d", data=web.url("t.csv"))).to_arrow().to_pydict() == {"a": [1]}


def test_an_index_that_has_a_name_is_a_column(md):
    named = md.draft("dataset", "d", data=FRAME.set_index("x"))
    assert md.open(named).to_arrow().column_names == ["x", "y"]
    picked = md.draft("dataset", "d", data=FRAME[FRAME.x > 1])
    assert md.open(picked).to_arrow().column_names == ["x", "y"]


@pytest.mark.parametrize(
    ("arguments", "error", "message"),
    [
        ({"data": "/nowhere/x.csv"}, NoData, "no file"),
        ({"data": 7}, ContentError, "neither a frame nor a path"),
        ({"data": FRAME, "key": "z"}, WrongKey, "no column 'z'"),
        ({"data": FRAME, "digest": "sha256:00"}, InvalidValue, "is computed"),
        ({"key": "x"}, InvalidValue, "data="),
    ],
)
def test_invalid_data_leaves_no_draft(md, arguments, error, message):
    with pytest.raises(error, match=message):
        md.draft("dataset", "d", **arguments)
    assert md.assets() == []


def test_too_many_files_are_rejected(md, tmp_path, monkeypatch):
    for number in range(3):
        (tmp_path / "many").mkdir(exist_ok=True)
        (tmp_path / "many" / f"{number}.txt").write_text(str(number))
    monkeypatch.setattr(listing, "FILES_MAX", 2)
    with pytest.raises(TooManyParts, match="pack them"):
        md.draft("dataset", "d", data=tmp_path / "many")


async def test_data_are_written_and_read_within_asyncio():
    import asyncio

    from replica.client import connect_async
    from synod.metadata import AsyncMetadata

    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        version = await md.publish(await md.draft("dataset", "d", data=FRAME, key="x"))
        data = await md.open("d@1.0.0")
        assert data.artifact == version
        assert len(await asyncio.to_thread(data.to_pandas)) == 2


def test_categories_of_intervals_and_periods_are_stored_as_text(md):
    months = pd.Categorical(pd.PeriodIndex(["2020-01", None, "2020-02"], freq="M"))
    frame = pd.DataFrame({"bin": pd.cut([1, 99, 9], [0, 5, 10]), "month": months})
    for data in (frame, frame.set_index("bin")):
        read = md.open(md.draft("dataset", "d", data=data)).to_pandas()
        assert read.dropna().to_dict() == {"bin": {0: "(0, 5]", 2: "(5, 10]"}, "month": {0: "2020-01", 2: "2020-02"}}
        assert (len(read), read["bin"].cat.ordered) == (3, True)
