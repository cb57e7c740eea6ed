"""Reading tables and labels from files."""

import random

import pytest

from replica.files.textfiles import TextFileError
from synod.datasets.detection import TableError, read_labels, read_table

pytestmark = pytest.mark.heavy

PLAIN = "name,city,size\nAda,Wien,1.5\nBo,Graz,2\nCy,,3\n"


@pytest.fixture
def saved(tmp_path):
    def save(text, encoding="utf-8"):
        path = tmp_path / "table.csv"
        path.write_bytes(text if isinstance(text, bytes) else text.encode(encoding))
        return path

    return save


def cells(table):
    return [[table.value(row, column) for column in range(len(table.columns))] for row in range(table.rows)]


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        (PLAIN.replace(",", ";"), "utf-8-sig"),
        (PLAIN.replace(",", "\t"), "utf-16"),
        ("sep=|\n" + PLAIN.replace(",", "|"), "utf-8"),
        (PLAIN.replace("\n", "\r\n"), "utf-8"),
        (PLAIN.replace("\n", ",,\n") + ",,,,\n\n", "utf-8"),
        ("```csv\n" + PLAIN + "```\n", "utf-8"),
        (PLAIN.replace(",", ", "), "utf-8"),
        ("All customers,,\n\n" + PLAIN, "utf-8"),
        (PLAIN.replace("Wien", '"Wien"').replace("Cy,,3", '"Cy","","3"'), "utf-8"),
    ],
)
def test_a_table_is_the_same_however_it_was_saved(saved, text, encoding):
    table = read_table(saved(text, encoding))
    assert table.names == ("name", "city", "size")
    assert cells(table) == [["Ada", "Wien", "1.5"], ["Bo", "Graz", "2"], ["Cy", "", "3"]]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "is empty"),
        ("a,b\n", "no rows"),
        ("a,b\n1,2\n1,2,3\n", "line 3 has 3 cells"),
        ("a,a\n1,2\n", "same name: a"),
        ('a,b\n1,"2\n', "not CSV"),
    ],
)
def test_an_invalid_table_is_rejected_with_its_location(saved, text, message):
    with pytest.raises(TableError, match=message) as refused:
        read_table(saved(text))
    assert "table.csv" in str(refused.value)


MEASURED = "name,weight,height\nAda,60,1.6\nBo,80,1.8\nCy,70,1.7\nDi,65,1.75\n"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (MEASURED.replace("\nAda", "\n,kg,m\nAda"), r"holds units \(kg, m\), not data: delete it"),
        (MEASURED.replace("\nAda", "\n,-,[m]\nAda"), "holds units"),
        (MEASURED.replace("\nAda", "\n,kg,\nAda"), "holds units"),
        (MEASURED + "Total,275,6.85\n", r"holds totals \(of weight, for example\), not data: delete it"),
        ("name;weight\nAda;60,5\nBo;80\nCy;70\nSumme:;210,5\n", "holds totals"),
    ],
)
def test_units_and_totals_are_not_taken_for_data(saved, text, message):
    with pytest.raises(TableError, match=message):
        read_table(saved(text))


@pytest.mark.parametrize(
    "more",
    ["Total,275,1.7\n", "Total,,\n", "Totalis,275,6.85\n", "Eve,-,-\n", ",275,6.85\n"],
)
def test_a_row_that_only_looks_like_totals_is_data(saved, more):
    assert read_table(saved(MEASURED + more)).rows == 5


@pytest.mark.parametrize("first", ["m,60,1.5", "-,-,", ",-,1.5", "Ann,kg,m"])
def test_a_first_row_that_may_be_data_is_data(saved, first):
    assert read_table(saved(MEASURED.replace("\nAda", f"\n{first}\nAda"))).rows == 5


def test_names_of_groups_above_the_header_do_not_count(saved):
    table = read_table(saved("Who,,Where,\nfirst,last,address1,address2\nAda,Lund,Wien,3\nBo,Ek,Graz,4\n"))
    assert table.names == ("first", "last", "address1", "address2")
    assert table.rows == 2


def test_a_column_without_a_name_gets_one(saved):
    assert read_table(saved(",a\n0,x\n1,y\n")).names == ("column 1", "a")


def test_in_a_table_of_one_column_an_empty_cell_is_a_row(saved):
    assert cells(read_table(saved('a\n1\n""\n2\n'))) == [["1"], [""], ["2"]]


def test_composed_and_decomposed_accents_are_equal(saved):
    assert cells(read_table(saved("a\nZu\u0308rich\n"))) == [["Z\u00fcrich"]]


@pytest.mark.filterwarnings("ignore::synod.datasets.content.DataWarning")
def test_any_bytes_are_a_table_or_refused(saved):
    draw = random.Random(3)
    pieces = [b"a", b"1", b",", b";", b"\n", b"\r", b'"', b"\t", b"\x00", b"\xff", "ü".encode(), b" ", b"sep="]
    read = 0
    for _ in range(400):
        try:
            read_table(saved(b"".join(draw.choices(pieces, k=draw.randrange(30)))))
            read += 1
        except (TableError, TextFileError):
            pass
    assert read > 5


def test_a_first_row_that_may_be_data_is_refused(saved):
    path = saved("Ek,1 Elm St\nLi,22 Oak Rd\n")
    with pytest.raises(TableError, match="set header"):
        read_table(path)
    assert len(cells(read_table(path, {"header": False}))) == 2


def test_whole_rows_as_they_should_be_are_labels(saved):
    table = read_table(saved(PLAIN))
    labels = read_labels(saved("row,name,city,size\n3,Cy,Linz,3\n"), table)
    assert labels.rows.tolist() == [2, 2, 2]
    assert labels.wrong.tolist() == [0, 1, 0]
    assert labels.right == ("Cy", "Linz", "3")


def test_labels_accept_reordered_columns_and_decimal_row_numbers(saved):
    table = read_table(saved(PLAIN))
    plain = read_labels(saved("row,column,wrong,right\n3,city,yes,Linz\n1,name,no,\n"), table)
    for text in (
        "right,wrong,column,row\nLinz,yes,city,3\n,no,name,1\n",
        "row,column,wrong,right\n3.0,city,yes,Linz\n1E+00,name,no,\n",
        "city,row\nLinz,3\n",
    ):
        labels = read_labels(saved(text), table)
        assert (labels.rows[0], labels.columns[0], labels.wrong[0], labels.right[0]) == (2, 1, 1, "Linz"), text
    assert plain.rows.tolist() == [2, 0]


def test_a_fractional_row_number_is_rejected(saved):
    table = read_table(saved(PLAIN))
    with pytest.raises(TableError, match=r"'1\.5' is not the number of a row"):
        read_labels(saved("row,city\n1.5,Linz\n"), table)


def test_answered_questions_are_labels_and_open_ones_are_not(saved):
    table = read_table(saved(PLAIN))
    answers = "row,column,value,wrong,right\n1,city,Wien,no,\n2,city,Graz,YES,Linz\n3,city,,,\n"
    labels = read_labels(saved(answers), table)
    assert labels.wrong.tolist() == [0, 1]
    assert labels.right == (None, "Linz")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("name,city\nAda,Wien\n", "called 'row'"),
        ("row,town\n1,Wien\n", "no column 'town'"),
        ("row,city\n4,Wien\n", "no row 4"),
        ("row,city\none,Wien\n", "'one' is not the number"),
        ("row,column,wrong\n1,city,maybe\n", "yes or no"),
        ("row,column,value,wrong\n1,city,Linz,no\n", "another version"),
    ],
)
def test_labels_that_do_not_fit_the_table_are_refused(saved, text, message):
    table = read_table(saved(PLAIN))
    with pytest.raises(TableError, match=message):
        read_labels(saved(text), table)


def test_numbers_reformatted_by_a_spreadsheet_are_reported(saved):
    table = read_table(saved("name,price\nAda,12.50\nBo,7.25\nCy,8.10\n"))
    labels = read_labels(saved("row,name,price\n1,Ada,12.5\n2,Bob,7.25\n3,Cy,8.1\n"), table, reformat=True)
    assert labels.respelt(table) == {"price": ("8.10", "8.1")}


@pytest.mark.parametrize(
    ("value", "written", "corrected"),
    [
        ("2024-01-31", "31/01/2024", "30/01/2024"),
        ("2024-01-31", "1/31/24", "1/31/23"),
        ("2024-01-31", "31.01.2024", "31.03.2024"),
        ("2024-01-31", "31 Jan 2024", "31 Mar 2024"),
        ("2024-01-31", "45322", "45323"),
        ("1234.5", "1234,5", "123,45"),
        ("1234.5", "1,234.5", "12,34.6"),
        ("1234.5", "1.234,5", "1.234,6"),
        ("1234.5", "1\u00a0234,5", "12345"),
    ],
)
def test_locale_reformatting_is_reported_and_real_corrections_are_not(saved, value, written, corrected):
    table = read_table(saved(f"name,x\nAda,{value}\n"))
    assert read_labels(saved(f"row;name;x\n1;Ada;{written}\n"), table, reformat=True).respelt(table) == {
        "x": (value, written)
    }
    assert read_labels(saved(f"row;name;x\n1;Ada;{corrected}\n"), table, reformat=True).respelt(table) == {}


def test_labels_are_read_from_a_workbook(saved, tmp_path):
    with pytest.importorskip("xlsxwriter").Workbook(tmp_path / "labels.xlsx") as book:
        sheet = book.add_worksheet()
        for number, row in enumerate([("row", "city", "size"), (2, "Linz", 2), (), (1, "Wien", 1.5)]):
            sheet.write_row(number, 0, row)
    labels = read_labels(tmp_path / "labels.xlsx", read_table(saved(PLAIN)))
    assert labels.cells() == [(1, 1, True, "Linz"), (1, 2, False, "2"), (0, 1, False, "Wien"), (0, 2, False, "1.5")]
