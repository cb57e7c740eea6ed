"""Label propagation to identical values and to values that need the same repair."""

import itertools
from random import Random

import numpy as np
import pytest

from synod.datasets.detection import Detector, Labels, Table, detect
from synod.datasets.detection.repairs import repairs
from tests.unit.datasets.detection.tables import orders

pytestmark = pytest.mark.heavy

ROWS, LABELLED = 200, 20
CORRUPTED = [0, *(row for row in range(LABELLED, ROWS) if row % 5 < 2)]
"""A frequent error, of which the labels show a single example."""


def word(draw):
    return "".join(draw.choice("bdklmnprst") + draw.choice("aeiou") for _ in range(3)).title()


def check(clean, corrupt, rows=CORRUPTED):
    dirty = [corrupt(value) if row in rows else value for row, value in enumerate(clean)]
    table = {"value": dirty, "colour": [("red", "green", "blue")[row % 3] for row in range(ROWS)]}
    found = detect(table, {row: {"value": clean[row]} for row in range(LABELLED)})
    wrong = [row for row in range(ROWS) if dirty[row] != clean[row]]
    assert found.wrong[wrong, 0].all()
    assert found.wrong[:, 0].sum() <= len(wrong) + 0.02 * ROWS
    return [found.suggestion(row, "value") for row in wrong], [clean[row] for row in wrong]


@pytest.mark.parametrize("wrong", ["OHzz", "Ohio", "oh", "XX", "HO", "999", "", "n/a"])
def test_a_label_carries_over_to_identical_values_however_frequent(wrong):
    suggested, right = check(["OH"] * ROWS, lambda _: wrong)
    assert suggested == right


def test_a_placeholder_is_found_and_one_row_s_right_value_is_not_suggested_for_it():
    draw = Random(0)
    suggested, _ = check([str(draw.randint(18, 80)) for _ in range(ROWS)], lambda _: "999")
    assert set(suggested[1:]) == {None}


def test_a_yes_without_the_right_value_carries_over_too():
    table = Table.of({"state": ["OHzz" if row in CORRUPTED else "OH" for row in range(ROWS)]})
    labels = Labels.from_rows(table, ["row", "column", "wrong"], [["1", "state", "yes"]])
    assert np.flatnonzero(detect(table, labels).wrong).tolist() == CORRUPTED


@pytest.mark.parametrize(
    ("make", "corrupt"),
    [
        (lambda draw: draw.choice(["OH", "TX", "CA", "NY"]), lambda value: value + "zz"),
        (word, lambda value: value + "zz"),
        (word, str.upper),
        (word, lambda value: f" {value}"),
        (lambda draw: f"{word(draw)}é {word(draw)}", lambda value: value.encode().decode("latin-1")),
        (lambda draw: f"{word(draw)} Street", lambda value: value.replace("Street", "St")),
        (lambda draw: f"{word(draw)} {word(draw)}", lambda value: ", ".join(value.split()[::-1])),
        (lambda draw: f"{draw.randint(1, 99)}.{draw.randint(1, 9)}", lambda value: value.replace(".", ",")),
        (lambda draw: f"{draw.randint(100, 999)}", lambda value: f"${value}"),
        (lambda draw: f"{draw.randint(1, 99)}%", lambda value: value[:-1]),
        (lambda draw: f"0{draw.randint(1000, 9999)}", lambda value: value[1:]),
        (
            lambda draw: f"{draw.randint(1990, 2020)}-0{draw.randint(1, 9)}-{draw.randint(13, 28)}",
            lambda value: "/".join(value.split("-")[::-1]),
        ),
    ],
)
def test_a_label_carries_over_to_the_same_transformation_and_gives_the_right_value(make, corrupt):
    draw = Random(0)
    suggested, right = check([make(draw) for _ in range(ROWS)], corrupt)
    assert suggested == right


def test_day_and_month_are_exchanged_only_where_both_fit():
    draw = Random(0)
    clean = [f"{draw.randint(1, 28)}/{draw.randint(1, 12)}/2020" for _ in range(ROWS)]

    def misread(value):
        day, month, year = value.split("/")
        return f"{month}/{day}/{year}" if int(day) <= 12 else value

    suggested, right = check(clean, misread, range(ROWS))
    assert suggested == right


def test_a_typo_does_not_flag_other_values_with_that_letter():
    draw = Random(0)
    check(
        [draw.choice(["Reno", "Fresno", "Boston", "Austin"]) if row else "Boston" for row in range(ROWS)],
        lambda _: "Bostno",
        [0],
    )


def test_a_misplaced_value_stays_right_in_the_rows_where_it_belongs():
    clean = orders()
    other = next(city for city in clean["city"] if city != clean["city"][0])
    found = detect({**clean, "city": [other, *clean["city"][1:]]}, {0: {"city": clean["city"][0]}})
    assert np.flatnonzero(found.wrong[:, 2]).tolist() == [0]


def test_every_learnt_repair_reproduces_its_example_and_takes_any_text():
    draw = Random(0)
    texts = ["".join(draw.choices("0012aAbé²٣ -/.\\ß", k=draw.randint(0, 7))) for _ in range(300)]
    for wrong, right in itertools.pairwise(texts):
        for pair in ((wrong, right), (wrong + right, right + wrong), (wrong + right, right)):
            for repair in repairs(*pair):
                assert repair(pair[0]) == pair[1]
                assert all(isinstance(repair(text), str) for text in texts[:10])


@pytest.mark.parametrize(("examples", "flagged"), [(1, 1), (2, ROWS // 4)])
def test_a_whole_category_is_flagged_only_after_two_labels(examples, flagged):
    roles = ["child", "alone", "wife", "husband"] * (ROWS // 4)
    labels = {row: {"role": roles[row].replace("child", "alone")} for row in range(4 * examples)}
    assert detect({"role": roles}, labels).wrong.sum() == flagged


def test_two_examples_establish_a_reordering_of_fields():
    draw = Random(0)
    dates = ["3/7/2020", "5/11/2020", *(f"{draw.randint(1, 12)}/{draw.randint(1, 12)}/2020" for _ in range(ROWS))]
    found = detect({"date": [*dates, "2/9/2021"]}, {0: {"date": "7/3/2020"}, 1: {"date": "11/5/2020"}})
    assert found.suggestion(len(dates), "date") == "9/2/2021"


@pytest.fixture(scope="module")
def weather():
    draw = Random(1)
    rain = [0 if day < 3 or draw.random() < 0.7 else draw.expovariate(0.2) for day in range(500)]
    table = {"rain": [f"{each:.1f}" for each in rain], "wind": [f"{draw.uniform(0.5, 8):.1f}" for _ in rain]}
    table["region"] = ["Europe", *draw.choices(["Europe", "Asia", "Africa"], k=499)]
    table["observer"] = ["female", *draw.choices(["female", "male"], k=499)]
    return Detector(table)


@pytest.mark.parametrize(
    ("column", "rights"),
    [
        *((0, [right]) for right in ("1.5", "0.1", "2", "77.7", None)),
        (0, ["1.5", "2.5", "0.7"]),
        *((2, [right]) for right in ("Asia", "Oceania", None)),
        (3, ["male"]),
    ],
)
def test_a_wrong_measurement_or_category_does_not_condemn_its_equals(weather, column, rights):
    labels = Labels.from_cells((row, column, True, right) for row, right in enumerate(rights))
    added = weather.detect(labels).wrong[:, column] & ~weather.detect().wrong[:, column]
    assert np.flatnonzero(added).tolist() == list(range(len(rights)))
