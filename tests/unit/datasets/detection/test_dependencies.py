"""Approximate dependencies are discovered and used without labels, and labels confirm or refute them."""

from random import Random

import numpy as np
import pytest

from synod.datasets.detection import Table, detect
from synod.datasets.detection.dependencies import discover
from synod.datasets.detection.evaluation import evaluate
from synod.datasets.detection.report import render_report
from tests.unit.datasets.detection.dependencies_support import offers
from tests.unit.datasets.detection.tables import labelled, orders

pytestmark = pytest.mark.heavy


def f1(dirty, clean, rows=0, **options):
    scores = evaluate(Table.of(dirty), Table.of(clean), rows=[rows], draws=2 if rows else 1, **options)
    return np.mean([each.f1 for each in scores])


@pytest.mark.parametrize(("noise", "missing"), [(0.03, 0), (0.08, 0), (0.15, 0), (0.4, 0), (0.2, 0.4)])
def test_without_labels_the_majority_of_a_group_finds_errors_and_suggests_values(noise, missing):
    dirty, clean = offers(noise, missing=missing)
    found = detect(dirty)
    assert {"product -> weight", "product -> height"} <= {each.text(list(dirty)) for each in found.dependencies}
    assert f1(dirty, clean) > 0.9
    assert np.mean([each.suggestion == clean[each.column][each.row] for each in found.worst()]) > 0.85


def believed(table):
    table = Table.of(table)
    return {each.text(table.names) for each in discover(table) if each.confidence > 0.5}


def test_the_largest_city_of_a_state_does_not_make_its_other_cities_errors():
    draw = Random(0)
    states = [draw.randrange(80) for _ in range(1000)]
    cities = [f"city {state}-{0 if draw.random() < 0.55 else draw.randint(1, 8)}" for state in states]
    table = {"city": cities, "state": [f"s{each}" for each in states], "country": [f"c{each % 25}" for each in states]}
    assert "city -> state" in believed(table)
    assert "state -> city" not in believed(table)


def test_recurring_exceptions_are_errors_among_sources_and_changes_among_years():
    dirty, _ = offers(0.1, copied=True)
    assert "product -> weight" in believed(dirty)
    years = [str(2000 + int(shop.split()[1])) for shop in dirty["shop"]]
    assert "product -> weight" not in believed(dirty | {"shop": years})


def test_a_key_of_two_columns_is_discovered():
    draw = Random(0)
    prices = {(size, day): str(draw.randint(10, 99)) for size in "SML" for day in range(12)}
    rows = [(size, str(day), price) for (size, day), price in prices.items()] * 8
    table = dict(zip(("size", "day", "price"), map(list, zip(*rows, strict=True)), strict=True))
    table["price"][0] = "100"
    found = detect(table)
    assert "size, day -> price" in {each.text(list(table)) for each in found.dependencies}
    assert found.suggestion(0, "price") == prices["S", 0]


def test_labels_identify_reliable_rows_against_a_majority():
    dirty, clean = offers(0.1, copied=True)
    assert f1(dirty, clean) < 0.6
    assert f1(dirty, clean, 20) > 0.9


@pytest.mark.slow
def test_chosen_rows_do_no_worse_than_random_ones():
    dirty, clean = offers(0.2, copied=True, missing=0.2)
    assert f1(dirty, clean, 20, choose=True) >= f1(dirty, clean, 20)


def test_chosen_rows_are_of_different_groups():
    dirty, _ = offers(0.3)
    assert len({dirty["product"][row] for row in detect(dirty).rows(10)}) == 10


def test_labels_refute_a_dependency_whose_exceptions_are_right():
    habits, _ = offers(0.3)
    assert detect(habits).wrong.sum() > 200
    found = detect(habits, labelled(habits, habits, range(0, 600, 30)))
    assert not [each for each in found.dependencies if each.noisy]
    assert found.wrong.sum() < 20


def test_independent_columns_and_hierarchies_have_no_noisy_dependency():
    draw = Random(0)
    independent = {f"{size}": [str(draw.randrange(size)) for _ in range(600)] for size in (2, 5, 20, 100, 300)}
    firms = [(city, firm) for city in range(40) for firm in (0, 0, 0, 0, 0, 0, 1, 1, 1)]
    nested = {
        "city": [f"city {city}" for city, _ in firms],
        "firm": [f"firm {city}.{firm}" for city, firm in firms],
        "phone": [f"{city}-{firm}" for city, firm in firms],
    }
    for table in (independent, nested, orders()):
        assert not [each for each in discover(Table.of(table)) if each.noisy and each.confidence > 0.5]


def test_a_large_table_is_sampled_in_whole_groups():
    dirty, _ = offers(0.2, products=2000, shops=5)
    assert {((1,), 2), ((1,), 3)} <= {
        (each.key, each.column) for each in discover(Table.of(dirty)) if each.confidence > 0.5
    }


def test_a_declared_dependency_suggests_values_and_the_page_shows_them_as_text():
    table = {"key": ["a"] * 30 + ["b"] * 30, "name": ["<i>one</i>"] * 29 + ["two"] * 31}
    found = detect(table, constraints=["key -> name"])
    assert [(each.row, each.suggestion) for each in found.worst() if each.column == "name"] == [(29, "<i>one</i>")]
    assert "<ins>→ &lt;i&gt;one&lt;/i&gt;</ins>" in render_report(found, "table")
    assert "key -&gt; name" in render_report(found, "table")


def test_the_names_of_columns_do_not_matter():
    dirty, _ = offers(0.3)
    renamed = dict(zip("abcd", dirty.values(), strict=True))
    assert (detect(dirty).probabilities == detect(renamed).probabilities).all()


def test_labelled_format_errors_do_not_turn_a_correlation_into_a_dependency():
    draw = Random(0)
    sizes = [("12", "16")[maker % 2 ^ (draw.random() < 0.25)] for maker in range(30) for _ in range(16)]
    clean = {"maker": [f"maker {row // 16}" for row in range(480)], "size": sizes}
    dirty = {**clean, "size": [f"{size} oz" if row % 48 == 0 else size for row, size in enumerate(sizes)]}
    assert not detect(dirty, labelled(dirty, clean, range(0, 480, 48))).dependencies
