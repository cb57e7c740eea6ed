"""Questions that a spreadsheet has opened and saved."""

import pytest

from synod.datasets.detection import Labels, Table, TableError


def answer(value, shown, right=""):
    names = ["row", "column", "value", "wrong", "right"]
    return Labels.from_rows(Table.of({"a": [value]}), names, [["1", "a", shown, "yes", right]])


@pytest.mark.parametrize(
    ("value", "rewritten", "other"),
    [
        ("2024-01-05", "1/5/2024", "1/6/2024"),
        ("2024-01-05", "05.01.24", "05.01.23"),
        ("2024-01-05", "45296", "45297"),
        ("2024-01-05", "2024-01-05 00:00:00", "2024-01-05 01:00:00"),
        ("2024-01-05 14:30:15", "1/5/2024 14:30", "1/5/2024 2:30"),
        ("Jan 5, 2024", "5-Jan-24", "5-Feb-24"),
        ("2024-03", "Mar-24", "Mar-25"),
        ("3-4", "4-Mar", "5-Mar"),
        ("19:05", "7:05 PM", "7:05 AM"),
        ("00123", "123", "124"),
        ("12.50", "12,5", "12.6"),
        ("1234567890123456789", "1.23457E+18", "1234567890123456788"),
        ("675029613494580435", "6.75029613494581E+017", "6.75029613494591E+017"),
        ("874810790085113001", "8.74810790085113e+17", "8.74810790085213e+17"),
        ("0.123456789012", "0.123456789", "0.12"),
        ("5.5%", "5.50%", "55%"),
        ("0.057%", "0.06%", "0.05%"),
        ("true", "TRUE", "FALSE"),
        ("Rome", "Rome", "ROME"),
        ("0:00", "00:00:00", ""),
    ],
)
def test_a_rewritten_value_is_accepted_and_another_is_refused(value, rewritten, other):
    assert answer(value, rewritten).cells() == [(0, 0, True, None)]
    with pytest.raises(TableError, match="another version"):
        answer(value, other)


def test_a_corrected_date_gets_its_format_back_unless_that_is_ambiguous():
    assert answer("2042-01-05", "1/5/2042", "1/5/2024").right == ("2024-01-05",)
    assert answer("2042-01-01", "1/1/2042", "1/5/2024").right == ("1/5/2024",)
