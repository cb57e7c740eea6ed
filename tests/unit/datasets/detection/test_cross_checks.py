"""Amounts and categories that contradict their row, and malformed values."""

import pickle
from functools import cache
from random import Random

import numpy as np
import pytest
from click.testing import CliRunner

from bench.detection.__main__ import main
from bench.detection.planted import AMOUNT_KINDS, measure_planted, plant_errors
from synod.datasets.detection import Detector, Labels, Table, cross_checks, text_categories
from synod.datasets.detection.cross_checks import CrossChecks
from synod.datasets.detection.evaluation import accuracy, ground_truth
from synod.datasets.detection.predictions import Predictions

TOPICS = {
    "billing": "invoice charged refund payment overdue receipt",
    "delivery": "parcel courier delayed tracking doorstep shipment",
    "account": "password login locked username verify profile",
}


def invoices(rows=600, seed=0):
    """The total is a sum, the fee a product with some noise, and the weight is unrelated."""
    rng = np.random.default_rng(seed)
    goods, labour = rng.lognormal(6, 1, (2, rows)).round(2)
    fee = (goods * 0.05 * rng.lognormal(0, 0.02, rows)).round(2)
    weight = rng.lognormal(3, 0.6, rows).round(2)
    return {"goods": goods, "labour": labour, "total": (goods + labour).round(2), "fee": fee, "weight": weight}


@cache
def tickets(rows=600):
    rng, common = Random(0), ["please", "my", "the", "help", "again", "today", "with", "still"]
    topics = rng.choices(list(TOPICS), k=rows)
    texts = [" ".join(rng.sample(rng.sample(TOPICS[each].split(), 3) + rng.sample(common, 4), 7)) for each in topics]
    return Table.of({"topic": topics, "text": texts, "shift": rng.choices(["early", "late"], k=rows)})


def check(table, labels=()):
    """Return the cells that the checks flag by themselves, as (columns, rows)."""
    table = Table.of(table)
    predictions = Predictions(table, np.zeros((len(table.columns), table.rows)))
    CrossChecks(table, predictions.prior > 0).apply(Labels.from_cells(labels), predictions, 0.5)
    assert np.isfinite(predictions.probabilities).all()
    return predictions.probabilities >= 0.5


def planted(clean, name, kind):
    dirty = plant_errors(clean, clean.names.index(name), kind, seed=0)
    return dirty, ground_truth(dirty, clean)[1].T


@pytest.mark.parametrize("kind", AMOUNT_KINDS)
@pytest.mark.parametrize("name", ["total", "fee"])
def test_a_wrong_amount_is_found_and_not_the_numbers_that_predict_it(name, kind):
    clean = Table.of(invoices())
    dirty, wrong = planted(clean, name, kind)
    found, place = check(dirty), clean.names.index(name)
    assert found[place, wrong[place]].mean() >= 0.9
    assert accuracy(found, wrong)[1] >= 0.6


@pytest.mark.parametrize("step", [1, 1.3], ids=["all rows", "some rows dropped"])
def test_a_row_number_is_no_amount(step):
    numbers = (np.arange(300) * step).astype(int)
    years = 70 + np.searchsorted([29, 57, 85, 125, 152, 182, 216, 244, 280], np.arange(300), side="right")
    assert not check({"id": numbers, "year": years})[0].any()


def test_an_amount_in_thousands_is_found_without_any_related_number():
    amounts = np.random.default_rng(0).lognormal(3, 0.8, 1000).round(2)
    amounts[:20] /= 1000
    found = check({"amount": amounts})[0]
    assert found[:20].all()
    assert found[20:].sum() <= 5


def test_thousands_are_found_in_a_balance_that_has_both_signs():
    table = invoices(1000)
    table["total"] = (table["goods"] - table["labour"]).round(2)
    table["total"][:20] /= 1000
    found = check(table)
    assert found[2, :20].mean() >= 0.9
    assert not found[:, 20:].any()


@pytest.mark.parametrize("kind", AMOUNT_KINDS)
def test_amounts_that_most_rows_lack_are_checked(kind):
    rng, table = np.random.default_rng(0), invoices(5000)
    table["fee"][rng.random(5000) < 0.85] = np.nan
    dirty, wrong = planted(Table.of(table), "fee", kind)
    found = check(dirty)
    assert found[3, wrong[3]].mean() >= 0.9
    assert accuracy(found, wrong)[1] >= 0.6


def test_empty_rows_do_not_make_a_second_relation_look_rare():
    rng, table = np.random.default_rng(0), invoices(1000)
    table["fee"][:90] = rng.permutation(table["fee"][:90])
    table["fee"][510:] = np.nan
    assert not check(table)[3].any()


def test_a_tail_on_one_side_is_no_error_but_a_cluster_apart_from_it_is():
    rng = np.random.default_rng(0)
    applied = rng.lognormal(7, 1, 800).round()
    accepted = (applied * 0.8 * rng.lognormal(0, 0.05, 800)).round()
    selective, tripled = accepted.copy(), accepted.copy()
    selective[:30] = (accepted[:30] * np.exp(-np.linspace(0.3, 0.9, 30))).round()
    selective[-30:] *= 10
    tripled[:12] *= 3
    found = check({"applied": applied, "accepted": selective})
    assert found[:, -30:].any(axis=0).all()
    assert not found[:, :30].any()
    assert check({"applied": applied, "accepted": tripled})[:, :12].any(axis=0).all()


def test_whole_minutes_that_fill_their_range_are_no_codes():
    rng = np.random.default_rng(0)
    distance = rng.lognormal(6.5, 0.6, 2000).round()
    minutes = (distance / 7 * rng.lognormal(0, 0.03, 2000)).astype(int)
    dirty, wrong = planted(Table.of({"distance": distance, "minutes": minutes}), "minutes", "other row")
    assert check(dirty)[1, wrong[1]].mean() >= 0.8


def test_times_of_day_that_pass_midnight_are_no_errors():
    rng = np.random.default_rng(0)
    planned = rng.integers(6 * 60, 24 * 60 + 30, 2000)
    minutes = np.array([planned, planned + rng.normal(0, 25, 2000).astype(int)]) % (24 * 60)
    assert not check(dict(zip(["planned", "arrived"], minutes // 60 * 100 + minutes % 60, strict=True))).any()


def test_a_total_of_five_digits_is_no_code_but_a_postcode_is():
    rng = np.random.default_rng(0)
    base, bonus, home = rng.integers([30_000, 1000, 10_000], [70_000, 25_000, 99_999], (1000, 3)).T
    delivery = np.where(rng.random(1000) < 0.04, np.roll(home, 1), home)
    pay = base + bonus
    pay[:20] = pay[20:40]
    found = check({"pay": pay, "base": base, "bonus": bonus, "home": home, "delivery": delivery})
    assert found[0, :20].mean() >= 0.6  # the base may be blamed instead
    assert found[:, :20].any(axis=0).mean() >= 0.9
    assert not found[3:].any()


def test_a_whole_batch_in_cents_is_found():
    table = invoices()
    table["total"][:120] = (table["total"][:120] * 100).round()
    found = check(table)
    assert found[2, :120].all()
    assert not found[:, 120:].any()


@pytest.mark.parametrize("seed", range(3))
def test_long_tails_row_numbers_and_codes_are_no_errors(seed):
    rng, table = np.random.default_rng(seed), invoices(seed=seed)
    table |= {"row": np.arange(600), "district": rng.integers(1, 78, 600), "wealth": rng.pareto(1.5, 600) + 1}
    table |= {"tip": np.where(rng.random(600) < 0.7, 0, rng.random(600))}
    assert check(table).mean() < 0.001


def test_a_subgroup_with_another_relation_is_no_error():
    table = invoices()
    table["fee"][:40] = (table["fee"][:40] * np.linspace(2.5, 5, 40)).round(2)
    assert check(table).sum() <= 2


def test_one_row_that_is_labelled_right_clears_those_with_the_same_surcharge():
    table = invoices()
    table["total"] = (table["total"] + np.where(np.arange(600) < 8, 5000, 0)).round(2)
    table["total"][10:16] = np.roll(table["total"][10:16], 1)
    assert check(table)[:, :8].any(axis=0).all()
    found = check(table, [(0, place, False, None) for place in range(5)])
    assert not found[2, :8].any()
    assert found[2, 10:16].all()


def test_a_doubtful_amount_is_cleared_by_a_flagged_cell_that_explains_its_row():
    suspects = cross_checks._Suspects(0, np.array([0.55, 0.55, 0.55, 0.85]), related=[1])
    is_flagged = np.array([[0, 0, 0, 0], [1, 0, 0, 1], [0, 1, 0, 0]], dtype=bool)
    assert suspects.weigh(Labels.from_cells([]), is_flagged).tolist() == [0, 0.55, 0.55, 0.85]


def test_wide_tables_are_checked_in_groups(monkeypatch):
    monkeypatch.setattr(cross_checks, "GROUP_COLUMNS", 5)
    table = invoices(seed=1) | {f"{name}2": cells for name, cells in invoices(seed=2).items()}
    table["total2"][5] /= 1000
    assert check(table)[7, 5]


@pytest.mark.parametrize("kind", ["tenfold", "other row"])
def test_labels_that_show_only_other_errors_hide_no_amount(kind):
    measured = measure_planted(Table.of(invoices()), 2, kind, draws=1)
    assert measured.recall >= max(measured.recall_without_labels, 0.9)
    assert measured.precision >= 0.5


def test_a_long_tail_that_the_classifier_doubts_too_is_flagged_only_once_a_label_shows_an_error_in_it():
    deviations = np.random.default_rng(0).standard_t(3, 600)
    table, is_unusual = Table.of({"weight": (100 * np.exp(deviations / 10)).round(3)}), np.abs(deviations) > 5

    def flagged(row, is_wrong):
        predictions, labels = Predictions(table, np.zeros((1, 600))), Labels.from_cells([(row, 0, is_wrong, None)])
        CrossChecks(table, np.ones((1, 600), dtype=bool)).apply(labels, predictions, 0.5)
        return predictions.probabilities[0] >= 0.5

    assert flagged(0, False).sum() == check(table).sum() < is_unusual.sum()
    found = flagged(int(is_unusual.argmax()), True)
    assert found[is_unusual].all()
    assert found.sum() < 60


@pytest.mark.parametrize("seed", range(10))
def test_prices_in_cents_are_found_among_widely_spread_prices_in_every_draw(seed):
    prices = np.random.default_rng(seed).lognormal(2.5, 0.95, 1800).round(2)
    prices[:20] *= 100
    found = check({"price": prices})[0]
    assert found[:20].sum() >= 10
    assert found[20:].sum() <= 5


def test_a_category_that_contradicts_its_text_is_found_with_a_suggestion():
    dirty, wrong = planted(tickets(), "topic", "other category")
    labels = {row: {"topic": dirty.value(row, 0)} for row in np.flatnonzero(~wrong[0])[:30].tolist()}
    detector = Detector(dirty)
    for found in (detector.detect(), detector.detect(labels), pickle.loads(pickle.dumps(detector)).detect(labels)):
        assert found.wrong[wrong[0], 0].all()
        assert found.wrong[:, 0].sum() <= 1.5 * wrong[0].sum()
        assert all(found.suggestion(row, 0) == tickets().value(row, 0) for row in np.flatnonzero(wrong[0]))
    assert "_cross_checks" not in detector.__getstate__()


@pytest.mark.parametrize(("filler", "count"), [("", 150), ("N/A", 150), ("no comment given", 150), ("", 400)])
def test_rows_without_free_text_do_not_switch_the_categories_off(filler, count):
    rng, (dirty, wrong) = Random(0), planted(tickets(), "topic", "other category")
    topics, texts = ([dirty.value(row, k) for row in range(600)] for k in (0, 1))
    texts[-count:] = [filler] * count
    addresses = [f"{rng.randrange(999)} {rng.choice(['Mill', 'High', 'Park'])} Road" for _ in range(600)]
    found = check({"topic": topics, "text": texts, "address": addresses})[0]
    assert found[:-count][wrong[0, :-count]].all()
    assert found[~wrong[0]].sum() <= 3


def test_a_category_that_the_text_does_not_predict_is_left_alone():
    assert not check(tickets()).any()
    assert not check(planted(tickets(), "shift", "other category")[0]).any()


def test_suspects_that_are_labelled_right_switch_their_check_off():
    dirty, wrong = planted(tickets(), "topic", "other category")
    right = [(row, 0, False, None) for row in np.flatnonzero(wrong[0]).tolist()]
    assert check(dirty, right[:1])[0, wrong[0]].all()
    assert not check(dirty, right[:6])[0].any()


def test_a_long_table_is_classified_in_blocks(monkeypatch):
    monkeypatch.setattr(text_categories, "BLOCK_ROWS", 300)
    dirty, wrong = planted(tickets(), "topic", "other category")
    assert check(dirty)[0, wrong[0]].all()


def test_broken_dates_are_found_but_not_a_second_convention():
    dates = [f"2024/{1 + row % 12:02}/{1 + row % 28:02} 04:00:00+00" for row in range(300)]
    dates[:3] = "2024/02/30 04:00:00+00", "204/01/05 04:00:00+00", "2024/01/05 04:0j0:00+00"
    dates[3:40] = ["pending"] * 20 + [""] * 16 + ["2024/01/05"]
    assert np.flatnonzero(check({"day": dates})[0]).tolist() == [0, 1, 2]


def test_garbled_text_is_found_but_not_accents_or_other_scripts():
    names = ["Barrag\ufffdn", "Pr\u0329vention", "Zu\u0308rich", "Zürich", "हिन्दी", *(f"name {n}" for n in range(50))]
    assert np.flatnonzero(check({"name": names})[0]).tolist() == [0, 1]


@pytest.mark.parametrize("seed", range(40))
def test_degenerate_numbers_raise_no_error_and_no_warning(seed):
    rng = np.random.default_rng(seed)
    rows = int(rng.choice([1, 50, 60, 200]))
    base = rng.lognormal(0, rng.choice([1, 30]), rows)
    columns = [base, base.copy(), 1 - 3 * base, np.arange(rows) + 1e15, (rng.random(rows) < 0.02) * 1.0]
    for place, cells in enumerate(columns):
        cells[rng.random(rows) < rng.choice([0, 0.03])] = rng.choice([1e29, 1e-29, 1e300, np.inf, 0])
        cells[(np.arange(rows) % 2 == place % 2) & (rng.random() < 0.3)] = np.nan
    assert check({str(place): cells for place, cells in enumerate(columns)}).shape == (5, rows)


def test_the_benchmark_plants_errors_in_a_column(tmp_path):
    table, path = tickets(), tmp_path / "tickets.csv"
    path.write_text("topic,text\n" + "".join(f"{table.value(row, 0)},{table.value(row, 1)}\n" for row in range(300)))
    assert "recall 1.000" in CliRunner().invoke(main, [str(path), "--plant", "topic", "--draws", "1"]).output
    assert "no column 'x'" in CliRunner().invoke(main, [str(path), "--plant", "x"]).output


def test_labels_keep_an_anomalous_amount_whose_row_lacks_a_part():
    columns, is_anomalous = invoices(), np.zeros((5, 600), dtype=bool)
    columns["total"][:10] *= 10
    columns["goods"][0], is_anomalous[2, 0] = np.nan, True
    table = Table.of(columns)
    predictions = Predictions(table, np.zeros((5, 600)))
    CrossChecks(table, is_anomalous).apply(Labels.from_cells([(50, 2, False, None)]), predictions, 0.5)
    assert np.flatnonzero(predictions.probabilities[2] >= 0.5).tolist() == list(range(10))


def with_anomaly(columns, place, row, labels):
    """Return the cells that the checks flag, if the classifier flags one cell without labels."""
    table = Table.of(columns)
    predictions = Predictions(table, np.zeros((len(table.columns), table.rows)))
    is_anomalous = predictions.prior > 0
    is_anomalous[place, row] = True
    CrossChecks(table, is_anomalous).apply(Labels.from_cells(labels), predictions, 0.5)
    return predictions.probabilities >= 0.5


def test_labels_keep_an_anomalous_amount_whose_row_has_another_error():
    columns = invoices()
    columns["total"][:10] *= 10
    columns["goods"][0] *= 1000
    assert with_anomaly(columns, 2, 0, [(50, 2, False, None)])[[0, 2], 0].all()


def test_a_labelled_cell_that_is_no_suspect_clears_no_anomalous_amount():
    columns = invoices()
    columns["fee"][:10] *= 10
    columns["fee"][10] = round(columns["goods"][10] * 0.05 * 1.15, 2)
    for cells in columns.values():
        cells[11] = cells[10]
    assert with_anomaly(columns, 3, 10, [(11, 3, False, None)])[3, 10]
