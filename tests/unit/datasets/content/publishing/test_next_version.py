"""What a data set's next version keeps, and what is said about its old splits and its annotations."""

import pytest

from synod.datasets.content import DataWarning, NotATable, ReadOptions, Undecidable, WrongKey

SHOPS = "id,zip,visits\n1,10115,1.200\n2,80331,2.500\n"


def publish(md, kind="dataset", name="d", **arguments):
    return md.publish(md.draft(kind, name, copy=True, **arguments))


@pytest.fixture
def shops(md, tmp_path):
    (path := tmp_path / "shops.csv").write_text(SHOPS)
    publish(md, data=path, key="id", options={"thousands": ".", "types": {"zip": "string"}})
    return path


@pytest.mark.filterwarnings("ignore:.*stays text")
def test_a_forgotten_key_and_options_are_named(md, shops, caplog):
    md.draft("dataset", "d", data=shops, copy=True, inherit=False)
    assert not caplog.text
    assert md.open(publish(md, data=shops)).key == ()
    assert "d@1.0.0 has key=['id'], thousands='.', types={'zip': 'string'}" in caplog.text


def test_they_are_inherited_unless_they_are_given(md, shops, caplog):
    data = md.open(publish(md, data=shops, inherit=True))
    assert (data.key, data[0]) == (("id",), {"id": 1, "zip": "10115", "visits": 1200})
    data = md.open(publish(md, data=shops, inherit=True, key="zip", options={"types": {"id": "string"}}))
    assert (data.key, data[0]) == (("zip",), {"id": "1", "zip": "10115", "visits": 1200})
    with pytest.raises(WrongKey):
        publish(md, data={"id": [1, 2], "zip": [5, 5]}, inherit=True)
    assert not caplog.text


def test_classes_survive_inheritance(md, directory, caplog):
    first = md.publish(directory({"cat/1.png": "a", "dog/1.png": "b"}).artifact)
    caplog.clear()
    for inherit in (None, True):
        assert md.open(publish(md, data=first.uri, inherit=inherit)).classes == ("cat", "dog")
    assert not caplog.text


@pytest.mark.parametrize("split", [{"id": [1, 2], "part": ["train", "test"]}, {"id": [1]}])
def test_packaging_a_grown_data_set_with_its_old_split_warns(md, caplog, split):
    old, grown = (publish(md, data={"id": list(range(1, end))}, key="id") for end in (3, 6))
    halves = publish(md, "split", "s", of=[old], data=split)
    md.package("p", [old, halves])
    assert not caplog.text
    md.package("p", [grown, halves])
    assert f"p@1.1.0: {5 - len(split['id'])} of 5 samples" in caplog.text


def test_so_does_a_grown_directory(md, directory, caplog):
    images = md.publish(directory({"1.png": "a", "2.png": "b"}).artifact)
    md.package("p", [images, publish(md, "split", "s", data={"name": ["1.png"], "split": ["train"]})])
    assert "1 of 2 samples, such as '2.png', are in no split of s@1.0.0" in caplog.text


def test_a_list_of_classes_is_not_joined(md, directory):
    classes = publish(md, "annotation", "classes", data={"number": [0, 1], "name": ["no", "yes"]})
    tables = [publish(md, data={"id": [1, 2]}, key=key) for key in (None, "id")]
    for version in (*tables, md.publish(directory({"1.png": "a", "2.png": "b"}).artifact)):
        with pytest.warns(DataWarning, match="has no key, and is not joined"):
            assert list(md.open(md.package("p", [version, classes]))) == list(md.open(version))


def test_the_option_missing_applies_to_text_and_numbers(table):
    data = table("r.csv", "name,size\nNA,-999\nAnn,3\nBo,n.a.\n", missing=["NA", "-999", "n.a."])
    assert data.to_arrow().to_pydict() == {"name": [None, "Ann", "Bo"], "size": [None, 3, None]}
    assert (data.manifest.layout, table("r.csv", "a,b\n1,2\n").manifest.layout) == (7, 2)


@pytest.mark.filterwarnings("ignore:.*stays text")
def test_inheriting_keeps_the_inferred_types_or_refuses(md, tmp_path, caplog):
    (path := tmp_path / "t.csv").write_text("id,zip,day,n\n1,02134,13/03/2021,1.5\n")
    first = md.open(publish(md, data=path, key="id")).schema
    for _ in ("from the first version", "from an inheriting one"):
        path.write_text("id,zip,day,n\n1,73301,03/04/2021,2\n")
        data = md.open(publish(md, data=path, inherit=True))
        assert (data.schema, data[0]["day"].month, data.options, caplog.messages) == (first, 4, ReadOptions(), [])
    with pytest.raises(Undecidable, match="--type zip="):  # the text was kept, and not declared
        data.to_arrow(filters=[("zip", ">", "9")])
    for cells, column in (("04/13/2021,2", "day"), ("03/04/2021,007", "n")):
        path.write_text(f"id,zip,day,n\n1,73301,{cells}\n")
        with pytest.raises(NotATable, match=f"in the earlier version.*--type {column}=TYPE"):
            publish(md, data=path, inherit=True)
    assert md.open(publish(md, data=path, inherit=True, options={"types": {"n": "string"}}))[0]["n"] == "007"


@pytest.mark.parametrize("suffix", ["parquet", "jsonl", "arrow"])
def test_and_of_none_that_has_not(md, tmp_path, caplog, suffix):
    frame = pytest.importorskip("pandas").DataFrame({"id": [1, 2], "name": ["a", "b"], "x": [0.5, 1.5]})
    path = tmp_path / f"t.{suffix}"
    writers = {"parquet": frame.to_parquet, "arrow": frame.to_feather}
    writers.get(suffix, lambda path: frame.to_json(path, orient="records", lines=True))(path)
    publish(md, data=frame)
    publish(md, data=path, inherit=True)
    assert not caplog.text
    publish(md, data=frame.astype({"id": str}), inherit=True)
    assert "'id' is int64" in caplog.text


def test_a_new_type_in_a_frame_is_not_blamed_on_a_spreadsheet(md, caplog):
    publish(md, data={"n": [1]})
    publish(md, data={"n": [1.5]}, inherit=True)
    assert caplog.messages == ["the column 'n' is int64 in d@1.0.0, and double in the new version"]


def test_inheriting_warns_of_lost_columns_and_names_the_inherited_options(md, tmp_path, caplog):
    (path := tmp_path / "t.csv").write_text("January\nname,city\nAnn,Oslo\nBo,Rome\n")
    publish(md, data=path, options={"skip_rows": 1, "header": True})
    path.write_text("February\nwho,town\nAnn,Oslo\nBo,Rome\n")
    publish(md, data=path, inherit=True, options={"header": True})
    assert caplog.messages[1:] == [
        (
            "the new version lacks 2 of the 2 columns of d@1.0.0: 'name', 'city'. "
            "It was read with skip_rows=1, inherited from d@1.0.0: pass other values if the file's layout has changed"
        )
    ]


def test_and_of_a_column_that_a_frame_lacks(md, caplog):
    publish(md, data={"a": [1], "b": [2]})
    publish(md, data={"a": [1], "c": [2]}, inherit=True)
    assert caplog.messages == ["the new version lacks 1 of the 2 columns of d@1.0.0: 'b'"]


@pytest.mark.parametrize(("error", "types"), [(WrongKey, {}), (NotATable, {"zip": "string"})])
def test_an_error_names_the_inherited_options(md, tmp_path, error, types):
    (path := tmp_path / "t.csv").write_text("id;zip\n1;10115\n2;80331\n")
    publish(md, data=path, key="id", options={"separator": ";", "types": types})
    path.write_text("id,zip\n1,10115\n2,80331\n")
    with pytest.raises(error, match=r"read with separator=';'.*, inherited from d@1\.0\.0"):
        publish(md, data=path, inherit=True)


VISITS = "name,visits\nAnn,1\nBo,2\nCy,3\nDi,4\n"
NAMES = {"names": ["who", "n"]}


@pytest.mark.heavy
@pytest.mark.parametrize("suffix", ["csv", "xlsx"])
@pytest.mark.parametrize(
    ("table", "options", "override"),
    [
        (VISITS, {"skip_rows": 2}, 0),
        ("name,city\nAnn,Oslo\nBo,Rome\nCy,Bern\nDi,Wien\n", {"skip_rows": 2, "header": True}, 0),
        (VISITS, {"skip_rows": 2, "header": True, **NAMES}, 0),
        (VISITS, {"skip_rows": 3, **NAMES}, 1),
        (VISITS, {"skip_rows": 3, "names": ["name", "visits"]}, 1),
    ],
)
@pytest.mark.filterwarnings("ignore:.*stays text")
def test_an_inherited_skip_rows_never_drops_rows(md, tmp_path, caplog, *, suffix, table, options, override):
    path = tmp_path / f"t.{suffix}"

    def write(text):
        if suffix == "csv":
            path.write_text(text)
            return
        with pytest.importorskip("xlsxwriter").Workbook(path) as book:
            sheet = book.add_worksheet()
            for number, line in enumerate(text.splitlines()):
                sheet.write_row(number, 0, line.split(","))

    write(f"January\nmade,today\n{table}")
    publish(md, data=path, options=options)
    write(f"February\nmade,today\n{table}")
    assert len(md.open(publish(md, data=path, inherit=True))) == 4
    assert f"skipped lines 1 to {options['skip_rows']} of t.{suffix}: 'February', 'made,today'" in caplog.text
    write(table)
    with pytest.raises(NotATable, match=r"Nothing was published.*--skip-rows"):
        publish(md, data=path, inherit=True)
    assert len(md.open(publish(md, data=path, inherit=True, options={"skip_rows": override}))) == 4


def test_an_inherited_skip_rows_is_checked_in_every_file(md, tmp_path, caplog):
    (directory := tmp_path / "parts").mkdir()
    for name in "ab":
        (directory / f"{name}.csv").write_text(VISITS)
    publish(md, data=directory, options={"skip_rows": 1, **NAMES})
    publish(md, data=directory, inherit=True)
    assert "line 1 of a.csv: 'name,visits', and the same lines of 1 other file" in caplog.text
    (directory / "b.csv").write_text(VISITS.partition("\n")[2])
    with pytest.raises(NotATable, match=r"line 1 of b\.csv: 'Ann,1'"):
        publish(md, data=directory, inherit=True)
