"""Data given to a draft: written, digested and described in one step."""

import hashlib
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pandas as pd
import pytest

from replica.datasets.content import Changed, ContentError, NoData, TooManyParts, WrongKey, listing
from replica.metadata import InvalidValue

FRAME = pd.DataFrame({"x": [1, 2], "y": ["a", None]})


def path_of(artifact):
    return Path(unquote(urlsplit(artifact.uri).path))


def test_a_frame_is_written_with_its_digest(md, tmp_path):
    made = md.draft("dataset", "näme/x", data=FRAME)
    assert path_of(made).parent == tmp_path / "data"
    assert made.digest == f"sha256:{hashlib.sha256(path_of(made).read_bytes()).hexdigest()}"
    assert md.open(made).to_arrow().to_pylist() == [{"x": 1, "y": "a"}, {"x": 2, "y": None}]
    assert [path.name for path in (tmp_path / "data").iterdir()] == [path_of(made).name]


def test_versions_never_write_over_each_other(md):
    first = md.draft("dataset", "d", data=FRAME)
    second = md.draft("dataset", "d", data=FRAME.head(1))
    again = md.draft("dataset", "d", data=FRAME)
    assert first.uri == again.uri != second.uri
    assert len(md.open(first).to_arrow()) == 2


def test_a_file_is_left_where_it_is_or_put_where_it_is_to_be(md, tmp_path):
    path = tmp_path / "my rows.csv"
    path.write_text("a\n1\n")
    assert md.draft("dataset", "d", data=path).uri == path.as_uri()
    folder = tmp_path / "shared"
    folder.mkdir()
    copied = md.draft("dataset", "d", data=str(path), uri=str(folder))
    exact = md.draft("dataset", "d", data=path, uri=(folder / "exact.csv").as_uri())
    path.unlink()
    for made in (copied, exact):
        assert path_of(made).parent == folder
        assert md.open(made).to_arrow().to_pydict() == {"a": [1]}


def test_another_file_is_never_written_over(md, tmp_path):
    taken = tmp_path / "taken.parquet"
    taken.write_text("of somebody else")
    with pytest.raises(Changed, match="another file"):
        md.draft("dataset", "d", data=FRAME, uri=taken.as_uri())
    assert taken.read_text() == "of somebody else"
    assert md.assets() == []


def test_files_go_to_and_come_from_other_places_than_this_machine(md):
    made = md.draft("dataset", "d", data=FRAME, uri="memory://bucket/")
    assert made.uri.startswith("memory://bucket/d-")
    assert md.open(made).to_arrow(["x"]).to_pydict() == {"x": [1, 2]}
    linked = md.draft("dataset", "e", data=made.uri)
    assert (linked.uri, linked.digest) == (made.uri, made.digest)


def test_a_file_in_the_web_must_be_the_one_that_is_given(md, web, tmp_path):
    path = tmp_path / "t.csv"
    path.write_text("a\n1\n")
    (web.folder / "t.csv").write_text("a\n2\n")
    with pytest.raises(Changed):
        md.draft("dataset", "d", data=path, uri=web.url("t.csv"))
    (web.folder / "t.csv").write_text("a\n1\n")
    assert md.draft("dataset", "d", data=path, uri=web.url("t.csv")).uri == web.url("t.csv")
    assert md.open(md.draft("dataset", "d", data=web.url("t.csv"))).to_arrow().to_pydict() == {"a": [1]}


def test_an_index_that_has_a_name_is_a_column(md):
    named = md.draft("dataset", "d", data=FRAME.set_index("x"))
    assert md.open(named).to_arrow().column_names == ["x", "y"]
    picked = md.draft("dataset", "d", data=FRAME[FRAME.x > 1])
    assert md.open(picked).to_arrow().column_names == ["x", "y"]


@pytest.mark.parametrize(
    ("arguments", "error", "says"),
    [
        ({"data": "/nowhere/x.csv"}, NoData, "no file"),
        ({"data": 7}, ContentError, "neither a frame nor a path"),
        ({"data": FRAME, "key": "z"}, WrongKey, "no column 'z'"),
        ({"data": FRAME, "digest": "sha256:00"}, InvalidValue, "is computed"),
        ({"key": "x"}, InvalidValue, "data="),
    ],
)
def test_data_that_make_no_sense_leave_no_draft(md, arguments, error, says):
    with pytest.raises(error, match=says):
        md.draft("dataset", "d", **arguments)
    assert md.assets() == []


def test_a_version_has_bounds_and_says_so(md, tmp_path, monkeypatch):
    for number in range(3):
        (tmp_path / "many").mkdir(exist_ok=True)
        (tmp_path / "many" / f"{number}.txt").write_text(str(number))
    monkeypatch.setattr(listing, "FILES_MAX", 2)
    with pytest.raises(TooManyParts, match="pack them"):
        md.draft("dataset", "d", data=tmp_path / "many")


async def test_data_are_written_and_read_within_asyncio():
    import asyncio

    from replica.client import connect_async
    from replica.metadata import AsyncMetadata

    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        version = await md.publish(await md.draft("dataset", "d", data=FRAME, key="x"))
        data = await md.open("d@1.0.0")
        assert data.artifact == version
        assert len(await asyncio.to_thread(data.to_pandas)) == 2
