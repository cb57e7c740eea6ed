"""`synod data publish` and `synod data read`."""

import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner

from replica.client import connect
from synod.cli import local_store, main
from synod.cli.datasets import stores
from synod.metadata import Metadata
from tests.unit.cli.datasets.cli_support import run

__all__ = ["run"]


@pytest.fixture
def published(run, tmp_path):
    path = tmp_path / "people.csv"
    path.write_text("id,name,since\n1,Ann,2024-01-05\n2,B\x1b[31mo,\n", encoding="utf-8")
    assert run("publish", "people", path, "--key", "id", "--no-copy") == "published people@1.0.0\n"
    return path


@pytest.mark.heavy
def test_published_data_is_printed_and_exported(run, published, tmp_path):
    assert run("read", "people@1.0.0").splitlines() == [
        "id  name        since",
        "1   Ann         2024-01-05",
        "2   B\\x1b[31mo",
    ]
    assert json.loads(run("read", "people", "--json", "--limit", 1)) == {"id": 1, "name": "Ann", "since": "2024-01-05"}
    for kind in ("csv", "jsonl", "parquet"):
        written = tmp_path / f"written.{kind}"
        run("read", "people", "--columns", "name,id", "--output", written)
        run("publish", kind, written)
        assert json.loads(run("read", kind, "--json", "--limit", 1)) == {"name": "Ann", "id": 1}
    assert pq.read_table(written).column_names == ["name", "id"]


def test_labels_are_published_as_an_annotation(run, published, tmp_path):
    labels = tmp_path / "labels.jsonl"
    labels.write_text('{"id": 2, "good": true}\n')
    said = json.loads(run("publish", "labels", labels, "--kind", "annotation", "--of", "people@1.0.0", "--json"))
    assert said["name"] == "labels@1.0.0"
    labels.write_text('{"name": 2}\n')
    refused = run("publish", "labels", labels, "--kind", "annotation", "--of", "people", status=1)
    assert "no column 'id'" in refused


def test_changed_data_are_refused_in_one_line(run, published):
    published.write_text("id,name\n1,Eve\n")
    said = run("read", "people", "--json", status=1)
    assert json.loads(said)["error"] == "Changed"


def test_an_unknown_output_suffix_is_rejected_before_reading(run):
    assert ".parquet" in run("read", "nothing", "--output", "x.xls", status=2)


def test_a_guess_is_refused_unless_flags_are_set(run, tmp_path):
    path = tmp_path / "t.csv"
    path.write_bytes("1.200;José\n950;Zoë\n".encode("cp1252"))
    assert "--no-header" in run("publish", "t", path, "--encoding", "cp1252", status=1)
    assert "--no-header" in run("check", path, "--encoding", "cp1252", status=2)
    flags = ["--names", "n,name", "--encoding", "cp1252"]
    assert (
        run("publish", "t", path, *flags, "--thousands", ".", "--type", "n=float", "--no-copy") == "published t@1.0.0\n"
    )
    assert run("read", "t", "--limit", 1).split() == ["n", "name", "1200.0", "José"]
    assert "--encoding windows-1252" in run("check", path, status=2)
    assert "Warning" not in run("check", path, *flags)
    assert "money" in run("publish", "t", path, "--type", "n=money", status=2)


def test_a_url_is_checked_and_an_error_is_one_line(run, web):
    (web.root / "t.csv").write_text("a,b\n1,2\n3,4\n")
    assert "of 4 cells" in run("check", web.url("t.csv?download=1"))
    web.failures += [403] * 9
    assert "is denied (HTTP 403)" in run("check", web.url("t.csv"), status=1)


def test_splits_are_read_by_name_and_files_are_listed(run, tmp_path):
    (root := tmp_path / "repo").mkdir()
    for name in ("train", "test"):
        (root / f"{name}.csv").write_text(f"x\n{name}\n")
    run("publish", "repo", root)
    assert "--split" in run("read", "repo", status=1)
    assert run("read", "repo", "--split", "test").split() == ["x", "test"]
    run("publish", "repo", root, "--format", "files")
    assert "train.csv  8" in run("read", "repo")


@pytest.mark.heavy
@pytest.mark.parametrize(
    "content",
    ["a,b\nx,1\n,\ny,2\nz,3\n", "a,b\nx,1\n , \ny,2\nz,3\n", 'a\n""\n\ny\nz\n'],
    ids=["empty", "spaces", "one"],
)
def test_labels_below_an_empty_row_require_the_empty_rows_option(run, tmp_path, content):
    path, labels = tmp_path / "t.csv", tmp_path / "labels.csv"
    path.write_text(content)
    labels.write_text("row,a\n2,y\n")  # as counted by releases that skipped empty rows
    assert "counts as a row" in run("check", path)
    assert "--empty-rows drop" in run("check", path, "--labels", labels, status=2)
    said = json.loads(run("check", path, "--labels", labels, "--empty-rows", "drop", "--json"))
    assert (said["rows"], [each for each in said["cells"] if each["row"] == 2]) == (3, [])
    assert json.loads(run("check", path, "--labels", labels, "--empty-rows", "keep", "--json"))["rows"] == 4


def test_a_file_is_copied_unless_the_user_declines(run, published):
    assert json.loads(run("publish", "pointed", published, "--no-copy", "--json"))["in_place"]
    assert run("publish", "kept", published) == "published kept@1.0.0\n"
    published.write_text("id\n9\n")
    assert "Ann" in run("read", "kept")
    assert "was changed" in run("read", "pointed", status=1)


def test_every_tool_takes_a_version_and_records_its_result_on_it(run, tmp_path):
    path = tmp_path / "t.csv"
    for last in ("4.10", "=NA"):
        path.write_text("id,price,label\n" + "".join(f"{n},3.10,{'ab'[n % 2]}\n" for n in range(40)) + f"40,{last},a\n")
        run("publish", "t", path, "--key", "id", "--copy", "--type", "id=int")
    assert "21 (51.2%)" in run("profile", "t@1.0.0", "--record")
    assert "published" not in run("profile", "t@1.0.0") + run("diff", "t@1.0.0", "t@1.1.0")
    assert "~ id: 40, price: 4.1 -> =NA" in run("diff", "t@1.0.0", "t@1.1.0", "--limit", 99, "--record")
    (labels := tmp_path / "labels.csv").write_text("row,column,value,wrong\n1,price,3.10,yes\n")
    assert "published t-errors@1.0.0" in run("check", "t@1.0.0", "--labels", labels)
    assert "published" not in run("check", "t@1.0.0", "--no-record")
    run("evaluate", "t@1.0.0", "--errors", "typos", "--rows", 0, "--draws", 1)
    assert "format flags" in run("check", "t@1.0.0", "--no-header", status=2)
    assert "not about t@1.0.0" in run("check", path, "--labels", labels, "--dataset", "t@1.0.0", status=2)
    with connect(f"file:{tmp_path / 'store'}") as store:
        md = Metadata(store)
        names = {each.name for each in md.lineage(md.resolve("t@1.0.0"), direction="down").nodes.values()}
    assert names == {f"t{tool}@1.0.0" for tool in ("", "-profile", "-diff", "-errors", "-evaluation")}


def test_without_any_store_publishing_starts_the_local_one_and_reading_fails_at_once(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    monkeypatch.delenv("SYNOD_ENDPOINTS", raising=False)
    monkeypatch.setattr(local_store, "_find_listener", lambda: "")
    opened = []
    monkeypatch.setattr(stores, "open_store", lambda endpoints, **_: opened.append(endpoints) or connect("memory:"))
    (tmp_path / "t.csv").write_text("a,b\n1,2\n")
    refused = CliRunner().invoke(main, ["data", "read", "t"])
    assert (refused.exit_code, opened) == (5, [])
    assert "there is no local store" in refused.stderr
    assert CliRunner().invoke(main, ["data", "publish", "t", str(tmp_path / "t.csv")]).stdout == "published t@1.0.0\n"
    assert opened == ["local:"]


def test_a_command_that_opens_the_store_twice_names_the_unchosen_cluster_once(published, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.delenv("SYNOD_ENDPOINTS", raising=False)
    monkeypatch.setattr(local_store, "_find_listener", lambda: "127.0.0.1:7001")
    monkeypatch.setattr(stores, "open_store", lambda **_: connect(f"file:{tmp_path / 'store'}"))
    for _ in range(2):
        result = CliRunner().invoke(main, ["data", "check", "people@1.0.0"])
        assert (result.exit_code, result.stderr.count("`synod use 127.0.0.1:7001`")) == (0, 1)


def test_no_output_replaces_a_file_of_the_version(run, published, tmp_path):
    content = published.read_bytes()
    (link := tmp_path / "link.csv").hardlink_to(published)
    with connect(f"file:{tmp_path / 'store'}") as store:
        Metadata(store).package("all", [Metadata(store).resolve("people")])
    for command in (
        ("read", "people", "--limit", 1, "--output", published),
        ("read", "all", "--limit", 1, "--output", link),
        ("check", "people@1.0.0", "--findings", published),
        ("check", published, "--html", link),
    ):
        assert "would be overwritten" in run(*command, status=2)
    assert published.read_bytes() == content


def test_an_export_reports_what_its_format_cannot_hold(run, tmp_path):
    table = pa.table({"x": [float("inf")], "list": [[1.0]]})
    pq.write_table(table, tmp_path / "source.parquet")
    run("publish", "t", tmp_path / "source.parquet")
    (kept := tmp_path / "kept.csv").write_text("earlier")
    assert "write .parquet" in run("read", "t", "--output", kept, status=1)
    assert kept.read_text() == "earlier"
    assert "column 'x' has infinite values" in run("read", "t", "--output", tmp_path / "t.jsonl", status=1)
    assert not (tmp_path / "t.jsonl").exists()
    assert "column 'x' has infinite values" in run("read", "t", "--json", status=1)
    assert "Warning" not in run("read", "t", "--columns", "list", "--output", tmp_path / "t.jsonl")
    run("read", "t", "--output", tmp_path / "t.parquet")
    assert pq.read_table(tmp_path / "t.parquet").to_pydict() == table.to_pydict()


def test_periods_are_printed_and_exported_as_text(run, tmp_path):
    pd = pytest.importorskip("pandas")
    frame = pd.DataFrame({"month": pd.PeriodIndex(["2020-01", None], freq="M")})
    frame.to_parquet(tmp_path / "source.parquet")
    run("publish", "t", tmp_path / "source.parquet")
    assert run("read", "t").split() == ["month", "2020-01"]
    for suffix in ("csv", "jsonl", "parquet"):
        run("read", "t", "--output", tmp_path / f"t.{suffix}")
    assert (tmp_path / "t.csv").read_text().split() == ['"month"', '"2020-01"']
    assert (tmp_path / "t.jsonl").read_text().splitlines() == ['{"month": "2020-01"}', '{"month": null}']
    assert pd.read_parquet(tmp_path / "t.parquet").equals(frame)


def test_a_profile_shows_infinite_values(run, tmp_path):
    pq.write_table(
        pa.table({"ratio": [0.5, 2.0, float("inf")], "log": [float("-inf"), 0.0, 1.0]}), tmp_path / "t.parquet"
    )
    run("publish", "t", tmp_path / "t.parquet")
    ratio, log = run("profile", "t", "--no-record").splitlines()[-2:]
    assert ratio.endswith("mean 1.25, not counting inf")
    assert log.endswith("mean 0.5, not counting -inf")


def test_an_export_to_json_writes_bytes_in_base64(run, tmp_path):
    pq.write_table(pa.table({"raw": [b"\xff"], "image": [{"bytes": b"\x89PNG"}], "n": [1]}), tmp_path / "t.parquet")
    run("publish", "t", tmp_path / "t.parquet")
    said = run("read", "t", "--output", tmp_path / "t.jsonl")
    assert [f"column {name!r} has bytes" in said for name in ("raw", "image", "n")] == [True, True, False]
    assert json.loads((tmp_path / "t.jsonl").read_text()) == {"raw": "/w==", "image": {"bytes": "iVBORw=="}, "n": 1}
    assert "wrote 1 row to" in said
    assert "column 'raw' has bytes" in run("read", "t", "--json")


@pytest.mark.heavy
@pytest.mark.parametrize("unit", ["s", "ms", "us", "ns"])
def test_an_export_to_csv_keeps_durations(run, tmp_path, unit):
    pd = pytest.importorskip("pandas")
    table = pa.table({"id": range(5), "wait": pa.array([200_000, -1, 0, None, 10**9 + 1], pa.duration(unit))})
    pq.write_table(table, tmp_path / "t.parquet")
    run("publish", "t", tmp_path / "t.parquet")
    run("read", "t", "--output", tmp_path / "t.csv")
    assert pa.array(pd.to_timedelta(pd.read_csv(tmp_path / "t.csv")["wait"]), pa.duration(unit)) == table["wait"].chunk(
        0
    )


@pytest.mark.filterwarnings("always::synod.datasets.content.DataWarning")
@pytest.mark.parametrize(
    ("cells", "flags", "hint"),
    [
        ("991,92 1.594,22 NA", [], "--thousands '.'"),
        ("991.92 1,594.22 7", [], "--thousands ','"),
        ("991,92 1.594,22 7", ["--thousands", "."], ""),
        ("991,92 1.594,22 7", ["--type", "sum=string"], ""),
        ("1.594,22 open 7", [], ""),
        ("192.168.100.200 192.168.100.201 7", [], ""),
    ],
)
def test_numbers_that_stay_text_for_their_thousands_separators_are_reported(run, tmp_path, cells, flags, hint):
    (tmp_path / "t.csv").write_text("id;sum\n" + "".join(f"{n};{cell}\n" for n, cell in enumerate(cells.split())))
    said = run("publish", "t", tmp_path / "t.csv", *flags)
    assert hint in said
    assert ("stays text" in said) == bool(hint)


@pytest.mark.filterwarnings("always::synod.datasets.content.DataWarning")
def test_the_row_numbers_that_pandas_has_stored_are_reported(run, tmp_path):
    pd = pytest.importorskip("pandas")
    pd.DataFrame({"a": [1, 2, 3]}, index=[2, 0, 1]).to_parquet(tmp_path / "t.parquet")
    assert "write with index=False" in run("publish", "t", tmp_path / "t.parquet")


def test_a_check_of_a_bare_name_says_how_to_name_a_version(run):
    assert "people@latest" in run("check", "people", status=2)
