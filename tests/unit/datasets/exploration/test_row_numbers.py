"""Leaks are found past the columns that only number the rows, and past a target of placeholders."""

import pandas as pd
import pytest

from synod.datasets.exploration import diff, profile
from tests.unit.cli.datasets.cli_support import run

__all__ = ["run"]

ROWS = pd.DataFrame({"text": [f"message {n}" for n in [*range(45), *range(5)]]})


def splits(frame, **options):
    return {"train.csv": frame[:40].to_csv(**options), "test.csv": frame[40:].to_csv(**options)}


@pytest.mark.parametrize(
    ("name", "numbers", "is_row_number"),
    [
        ("Unnamed: 0", [7 * n for n in range(50)], True),
        ("n", [n * 7 % 50 for n in range(50)], True),
        ("n", [*range(40), *range(10)], True),
        ("n", [n * 3 // 2 for n in range(50)], True),
        ("PassengerId", range(892, 942), True),
        ("id", [*range(1, 41), *range(100_001, 100_011)], True),
        ("year", range(1970, 2020), False),
        ("n", [n * n for n in range(50)], False),
        ("n", [0, *range(49)], False),
    ],
)
def test_a_column_that_numbers_the_rows_hides_no_leak(directory, name, numbers, is_row_number):
    data = directory(splits(ROWS.assign(**{name: list(numbers)}), index=False))
    found, changes = profile(data), diff(data, data)
    assert found.row_number_columns == changes.row_number_columns == (name,) * is_row_number
    assert [each.count for each in found.shared] == [each.count for each in changes.shared_after] == [5] * is_row_number


def test_the_commands_name_the_columns_that_they_leave_out(run, tmp_path):
    (tmp_path / "d").mkdir()
    for name, content in splits(ROWS.assign(y=[1, 0] * 20 + ["?"] * 10)).items():
        (tmp_path / "d" / name).write_text(content)
    run("publish", "d", tmp_path / "d", "--copy")
    for said in (run("profile", "d", "--no-record"), run("diff", "d", "d", "--no-record")):
        assert "The column 'column 1' only numbers the rows" in said
        assert "test has no values in y" in said
        assert "5 samples of test are also in train" in said


@pytest.mark.parametrize("codes", [[n * n * 977 for n in range(50)], [f"c-{n * 977:x}" for n in range(50)]])
def test_a_profile_denies_no_leak_that_a_column_of_codes_may_hide(run, directory, tmp_path, codes):
    (tmp_path / "d").mkdir()
    for name, content in splits(ROWS.assign(customer=codes), index=False).items():
        (tmp_path / "d" / name).write_text(content)
    run("publish", "d", tmp_path / "d", "--copy")
    said = run("profile", "d", "--no-record")
    assert ("Apart from customer, 5 samples of test are also in train" in said, "No split" in said) == (True, False)
    clean = profile(directory(splits(ROWS[:45].assign(customer=codes[:45]), index=False)))
    assert (clean.shared, clean.shared_but_for_keys, clean.possible_keys) == ((), (), ())
