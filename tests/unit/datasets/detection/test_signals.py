"""Errors among mostly unique values: copies from other rows, and typos whose right value occurs nowhere else."""

from random import Random

import numpy as np
import pytest

from synod.datasets.detection import Detector, Table
from synod.datasets.detection.lookalikes import resemble_by_chance, word_lookalikes
from synod.datasets.detection.signals import _rare_cases

ROWS, LABELLED = 400, 40
STREETS = ["Fullerton", "Division", "Ashland", "Western", "Madison", "Halsted", "Kedzie", "Belmont", "Pulaski"]
CHAINS = ["Corner Market", "Fresh Farms", "Green Grocer", "Daily Bread"]


@pytest.fixture(scope="module")
def stores():
    draw = Random(0)

    def word():
        return "".join(draw.choice("bdklmnprst") + draw.choice("aeiou") for _ in range(4)).title()

    clean = {
        "name": [draw.choice(CHAINS) if row % 4 == 1 else f"{word()} Market" for row in range(ROWS)],
        "address": [f"{number} {draw.choice(STREETS)} Avenue" for number in draw.sample(range(1000, 9999), ROWS)],
        "latitude": [f"41.{number}" for number in draw.sample(range(100000, 999999), ROWS)],
    }
    dirty = {name: cells.copy() for name, cells in clean.items()}
    typos, copies = list(range(3, ROWS, 10)), list(range(6, ROWS, 10))
    for row in typos:
        at = draw.randint(6, 9)
        dirty["address"][row] = clean["address"][row][:at] + clean["address"][row][at + 1 :]
    for row in copies:
        dirty["latitude"][row] = clean["latitude"][draw.choice(range(100, 180, 10))]
    labels = {row: {name: cells[row] for name, cells in clean.items()} for row in range(LABELLED)}
    return clean, Detector(dirty).detect(labels), typos[4:], copies[4:]


@pytest.mark.heavy
def test_a_typo_in_a_unique_value_is_found_and_corrected_by_its_word(stores):
    clean, found, typos, _ = stores
    suggested = {row: each for row in typos if (each := found.suggestion(row, "address"))}
    assert len(suggested) > len(typos) / 2  # a misspelling that occurs three times passes for a word
    assert suggested == {row: clean["address"][row] for row in suggested}
    assert found.wrong[LABELLED:, 1].sum() <= len(typos) + 2


def test_copied_values_are_found_and_the_stores_of_a_chain_are_not(stores):
    _, found, _, copies = stores
    assert np.mean(found.wrong[copies, 2]) > 0.7
    assert found.wrong[:, 0].sum() <= 2


def test_a_misspelt_category_gets_a_suggestion_without_labels():
    kinds = ["wMultifamily", *["Multifamily"] * 239, *["Senior"] * 60]
    assert Detector({"kind": kinds}).detect().suggestion(0, "kind") == "Multifamily"


def test_a_lost_space_is_a_typo_and_another_number_or_direction_is_not():
    values = [*(f"{n} N Main Street" for n in range(10)), "10 N MainStreet", "11 S Main Street", "12 N Main Streets"]
    found = word_lookalikes(Table.of({"address": values}).columns[0])
    assert {code: each.right for code, each in found.items() if not each.is_variant} == {10: "10 N Main Street"}


def test_names_that_resemble_each_other_by_chance_are_told_from_typos():
    towns = [*["Benton", "Denton", "Kenton", "Canton", "Clinton", "Madison"] * 3, "Renton", "Fargo", "Tulsa", "Provo"]
    assert resemble_by_chance(Table.of({"town": [f"{town} {n}" for n, town in enumerate(towns)]}).columns[0])
    typos = [*towns[:18], "Madsion", "Clintn", "Cantno", "Provo"]
    assert not resemble_by_chance(Table.of({"town": [f"{town} {n}" for n, town in enumerate(typos)]}).columns[0])


def test_a_prefix_that_names_share_is_no_rare_case():
    column = Table.of({"town": ["McCook", "McAllen", "LakePlacid", *["Austin"] * 400]}).columns[0]
    assert [column.values[code] for code in np.flatnonzero(_rare_cases(column))] == ["LakePlacid"]


def test_a_category_in_another_case_or_with_other_spaces_gets_the_usual_spelling_as_its_suggestion():
    usual = Random(0).choices(["Retail", "Public Sector", "A+", "A-"], k=600)
    wrong = {"RETAIL": "Retail", "Retail ": "Retail", "public  sector": "Public Sector", " a-": "A-"}
    found = Detector({"segment": [*wrong, *usual]}).detect()
    assert {each.value: each.suggestion for each in found.worst()} == wrong
