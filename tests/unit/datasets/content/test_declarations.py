"""A reader declares options for a stored version, which otherwise reads as it was published."""

import datetime as dt
import hashlib
import pickle

import pytest

from synod.datasets.content import ContentError, Data, NotATable, Undecidable, upload
from synod.datasets.content.manifest import MANIFEST
from synod.datasets.detection.gate import check_constraints
from synod.datasets.repair import repair
from synod.metadata import Artifact
from tests.unit.cli.datasets.cli_support import run

__all__ = ["run"]

pytestmark = pytest.mark.filterwarnings("ignore:.*stays text")

SHOPS = "id,opened\n1,3/15/63\n2,5/14/71\n"
OPTIONS = {"types": {"opened": "%m/%d/%y"}, "century": 1930}
EARLY = [("opened", "<", "1970-01-01")]


def published_by_0_11(md, path, content, columns, encoding="utf-8-sig", **fields):
    path.write_bytes(content.encode(encoding))
    digest = f"sha256:{hashlib.sha256(path.read_bytes()).hexdigest()}"
    dialect = {"names": list(columns), "encoding": encoding, "skip": 1, "regular": True}
    manifest = {
        "layout": 5,
        "files": [{"name": path.name, "size": path.stat().st_size, "digest": digest}],
        "format": "csv",
        "form": {"columns": [list(each) for each in columns.items()], "dialects": [dialect], "files": [[0, 2]]},
        "table": {"members": [0], "rows": [2]},
    }
    properties = {MANIFEST: manifest | fields}
    return md.publish(md.draft("dataset", "old", uri=path.as_uri(), digest=digest, properties=properties))


def test_declarations_follow_splits_and_pickles_and_have_their_own_cached_rows(directory):
    data = directory({"train.csv": SHOPS, "test.csv": SHOPS})
    assert data.split("train")[0]["opened"] == "3/15/63"
    for view in (data.with_options(OPTIONS).split("train"), data.split("train").with_options(OPTIONS)):
        assert pickle.loads(pickle.dumps(view))[0]["opened"] == dt.date(1963, 3, 15)


def test_declarations_reach_the_annotations_of_a_package(md, tmp_path):
    (path := tmp_path / "t.csv").write_text(SHOPS)
    base = md.publish(md.draft("dataset", "base", data={"id": [1, 2]}, key="id"))
    notes = md.publish(md.draft("annotation", "notes", of=[base], data=path, copy=True))
    package = md.open(md.package("both", [base, notes]))
    assert package.with_options(OPTIONS).to_arrow(["id"], EARLY)["id"].to_pylist() == [1]
    assert check_constraints(package, ["t1&LT(t1.opened,'1970-01-01')"], OPTIONS).violations[0].rows == (0,)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"sheet": "a"}, "can set only"),
        ({"separator": ";"}, "keeps the separator"),
        ({"types": {"closed": "date"}}, "no column 'closed'"),
        ({"types": {"opened": "int"}}, "'opened' is not int64"),
        ({"encoding": "cp1252"}, "keeps the encoding"),
        ({"century": 20}, "such as 1950"),
    ],
)
def test_a_declaration_that_cannot_apply_is_refused(table, options, message):
    with pytest.raises(ContentError, match=message):
        table("t.csv", SHOPS).with_options(options).to_arrow()


def test_a_stored_short_year_reads_as_before_and_is_not_compared_without_its_century(md, tmp_path):
    columns = {"id": "int64", "opened": "string"}
    data = md.open(published_by_0_11(md, tmp_path / "t.csv", SHOPS, columns, options={"types": OPTIONS["types"]}))
    assert data[0]["opened"].year == 2063
    with pytest.raises(Undecidable, match="--century"):
        data.to_arrow(filters=EARLY)
    assert "--century" in check_constraints(data, ["t1&LT(t1.opened,'1970-01-01')"]).violations[0].reason
    assert len(data.with_options({"century": 1930}).to_arrow(filters=EARLY)) == 1


@pytest.mark.parametrize(
    ("cells", "kind", "message"),
    [
        (["3/15/63", "5/14/71"], "%m/%d/%y", "--century"),
        (["7%", "0.05"], "number", "two scales"),
        ([1_700_000_000, 1_700_000_001], "timestamp", "misreads"),
    ],
)
def test_a_reader_is_refused_the_misreadings_that_a_publisher_is(md, cells, kind, message):
    data = md.open(md.draft("dataset", "t", data={"x": cells}))
    with pytest.raises(NotATable, match=message):
        data.with_options({"types": {"x": kind}}).to_arrow()


@pytest.mark.parametrize("bound", [dt.date(2024, 1, 2), dt.datetime(2024, 1, 1, 22, tzinfo=dt.UTC)])
def test_text_is_ordered_by_a_date_object_as_by_its_iso_text(table, bound):
    data = table("t.csv", "n,iso,other\n0,2024-01-01T23:30+02:00,1/2/24\n1,2024-01-02T00:30+02:00,1/3/24\n")
    assert data.to_arrow(["n"], [("iso", ">=", bound)])["n"].to_pylist() == [1]
    with pytest.raises(Undecidable, match="--type"):
        data.to_arrow(filters=[("other", ">=", bound)])


def test_a_stored_version_keeps_its_text_and_its_encoding_through_a_repair(md, tmp_path):
    content, columns = (
        "n,day,town\n1 ,31.12.2024,Zürich\n2 ,1.2.2024,Bren\n",
        dict.fromkeys(["n", "day", "town"], "string"),
    )
    old = published_by_0_11(md, tmp_path / "t.csv", content, columns, "windows-1252")
    new = repair(md, old, {1: {"town": "Bern"}}).version
    assert md.open(old)[0] == md.open(new)[0] == {"n": "1 ", "day": "31.12.2024", "town": "Zürich"}


def uploaded(path):
    stored = upload(path, f"{(path.parent / 'files').as_uri()}/")
    return Data(Artifact(id=1, type="file", name="t", uri=stored.uri, digest=stored.digest, custom=stored.properties))


@pytest.mark.parametrize(
    ("content", "options", "rows"),
    [
        ("5,7\n6,8\n", {"header": False}, 2),
        ("5,7\n6,8\n", {"header": True}, 1),
        ('n,t\n1,"a\n2,c"\n', {"quoting": False}, 2),
        ("People\nname,city\nAda,Wien\n", {"skip_rows": 1}, 1),
    ],
)
def test_an_upload_with_two_readings_is_no_table_until_the_reader_decides(tmp_path, content, options, rows):
    (path := tmp_path / "t.csv").write_text(content)
    data = uploaded(path)
    for read in (Data.to_arrow, Data.by_row, len):
        with pytest.raises(NotATable, match=f"guess: set {next(iter(options))}.*with_options"):
            read(data)
    assert data.by_file()[0]["content"] == content.encode()
    assert len(data.with_options(options).to_arrow()) == rows


def test_an_upload_has_no_splits_while_a_file_may_belong_to_two(tmp_path):
    (path := tmp_path / "t").mkdir()
    for name in ("train", "test", "train_test"):
        (path / f"{name}.csv").write_text("a,b\n1,2\n")
    data = uploaded(path)
    with pytest.raises(NotATable, match=r"train_test\.csv: in several splits.*with_options"):
        data.split("train").by_file()
    assert len(data.files) == len(data.with_options({"splits": False}).by_file()) == 3


def test_an_upload_keeps_its_text_and_takes_the_readers_encoding(tmp_path):
    (path := tmp_path / "t.csv").write_text("n,day,town\n1 ,31.12.2024,Zürich\n", encoding="cp1252")
    data = uploaded(path)
    with pytest.raises(NotATable, match="--encoding windows-1252"):
        data.to_arrow()
    assert data.with_options({"encoding": "cp1252"})[0] == {"n": "1 ", "day": "31.12.2024", "town": "Zürich"}


def test_the_command_reads_with_the_flags(run, tmp_path):
    (path := tmp_path / "t.csv").write_text(SHOPS)
    run("publish", "t", path, "--copy")
    assert "1963-03-15" in run("read", "t", "--type", "opened=%m/%d/%y", "--century", 1930)
