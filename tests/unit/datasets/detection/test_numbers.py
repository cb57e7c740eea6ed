"""Conditional outliers in numeric columns."""

import random

import numpy as np
import pytest

from synod.datasets.detection import detect
from synod.datasets.detection.context import Cells
from synod.datasets.detection.numbers import NumericRelations
from synod.datasets.detection.table import Table


def places(rows=600):
    """Places in five provinces, each with its own part of the map."""
    chance = random.Random(0)
    province = [chance.choice("ABCDE") for _ in range(rows)]
    return {
        "name": [f"place {chance.randrange(10**6)}" for _ in range(rows)],
        "province": province,
        "north": [f"{10 * 'ABCDE'.index(each) + chance.random():.4f}" for each in province],
        "east": [f"{10 * 'CABED'.index(each) + chance.random():.4f}" for each in province],
    }


def deviations(table, column):
    held = Table.of(table)
    number = held.names.index(column)
    return NumericRelations(held).measure(Cells(number, np.arange(held.rows), held.columns[number].codes))[:, 0]


def test_a_number_from_elsewhere_is_blamed_and_not_its_province():
    table = places()
    row = table["province"].index("A")
    table["north"][row] = "39.5"
    assert deviations(table, "north")[row] > 1 > deviations(table, "province")[row]
    assert np.median(deviations(table, "north")) < 0.5


def test_a_province_that_all_numbers_contradict_is_blamed_itself():
    table = places()
    row = table["province"].index("A")
    table["province"][row] = "E"
    assert deviations(table, "province")[row] > 1 > max(deviations(table, "north")[row], deviations(table, "east")[row])


@pytest.mark.heavy
def test_exchanged_numbers_are_found():
    clean, dirty = places(), places()
    chance = random.Random(1)
    for _ in range(12):
        a, b = chance.randrange(40, 600), chance.randrange(40, 600)
        dirty["north"][a], dirty["north"][b] = dirty["north"][b], dirty["north"][a]
    wrong = {row for row in range(600) if dirty["province"][row] and clean["north"][row] != dirty["north"][row]}
    far = {row for row in wrong if abs(float(clean["north"][row]) - float(dirty["north"][row])) > 5}
    examples = {row: {name: cells[row] for name, cells in clean.items()} for row in range(40)}
    found = {each.row for each in detect(dirty, examples).worst() if each.column == "north"}
    assert len(far) > 10
    assert far <= found
    assert len(found - wrong) <= 3


def test_an_unpredictable_column_does_not_become_suspect_as_a_whole():
    chance = random.Random(2)
    clean = {"code": [f"{chance.randrange(10**6):06}" for _ in range(500)], "kind": ["x", "y"] * 250}
    dirty = {name: list(cells) for name, cells in clean.items()}
    for row in range(0, 500, 25):
        dirty["code"][row] = clean["code"][(row + 7) % 500]
    examples = {row: {name: cells[row] for name, cells in clean.items()} for row in range(20)}
    assert detect(dirty, examples).wrong.sum() < 100
