"""Drift is what SciPy measures, is found in every type of column, and is not found in random halves."""

import datetime as dt
import json

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
import pytest

from replica.client import connect
from synod.cli.datasets.diff_limits import Limits, check_limits
from synod.datasets.checks.results import verdict_of
from synod.datasets.exploration import category_counts, diff, drift, record
from synod.datasets.exploration.distances import kolmogorov_smirnov, total_variation
from synod.datasets.missing_values import MISSING
from synod.metadata import Metadata
from tests.support.docs import DOCS
from tests.unit.cli.datasets.cli_support import run

__all__ = ["run"]

ROWS = 400
SPREAD = np.random.default_rng(0).integers(1, 100, ROWS)


def compare(directory, before, after):
    (found,) = diff(directory({"t.parquet": {"x": before}}), directory({"t.parquet": {"x": after}})).drift
    return found


def test_the_distances_are_the_standard_ones():
    stats, rng = pytest.importorskip("scipy.stats"), np.random.default_rng(1)
    before, after = np.sort(rng.poisson(5, 300)), np.sort(rng.poisson(6, 200))
    assert kolmogorov_smirnov(before, after, 0.01).value == pytest.approx(stats.ks_2samp(before, after).statistic)
    assert total_variation(np.array([50, 50, 0]), np.array([20, 50, 30]), 0.01).value == pytest.approx(0.3)


def test_chance_seldom_exceeds_the_noise():
    rng, alarms = np.random.default_rng(2), np.zeros(2)
    for _ in range(300):
        halves = rng.zipf(1.3, (2, int(rng.integers(5, 500)))) % 200
        counts = [np.bincount(each, minlength=200) for each in halves]
        alarms += [
            d.value > d.noise for d in (kolmogorov_smirnov(*np.sort(halves), 0.05), total_variation(*counts, 0.05))
        ]
    assert alarms.max() <= 15


@pytest.mark.parametrize("categories_max", [10_000, 1_000])
def test_categories_too_small_to_repeat_in_a_sample_are_counted_in_all_rows(directory, monkeypatch, categories_max):
    monkeypatch.setattr(drift, "SAMPLE_ROWS", 300)
    monkeypatch.setattr(category_counts, "CATEGORIES_MAX", categories_max)
    draws = np.random.default_rng(0).integers(1000, 3000, (2, 8000))
    before, same, replaced = ([f"{letter}{n}" for n in draws[row]] for letter, row in (("a", 0), ("a", 1), ("b", 1)))
    assert compare(directory, before, replaced).distance > 0.8
    assert not compare(directory, before, same).has_drifted
    assert not compare(directory, *([f"a{n:05}" for n in range(rows)] for rows in (3000, 6000))).has_drifted


KINDS = {
    "integers": lambda n: n,
    "float16": lambda n: n.astype("float16"),
    "rare amounts": lambda n: np.concatenate([n, np.zeros(20 * ROWS)]),
    "text amounts": lambda n: [f"${each * 100:,}" for each in n.tolist()],
    "categories": lambda n: pa.array([f"c{each // 20}" for each in n]).dictionary_encode(),
    "free text": lambda n: [f"text {row} " + "." * each for row, each in enumerate(n)],
    "truth": lambda n: n > 90,
    "dates": lambda n: [dt.date(2020, 1, 1) + dt.timedelta(int(each)) for each in n],
    "times": lambda n: pd.to_datetime(n, unit="h", utc=True).tz_convert("CET"),
    "dates as text": lambda n: [f"{1 + row % 12}/{1 + row // 15}/{2000 + each}" for row, each in enumerate(n)],
    "units": lambda n: [f"{row} {'kg' if each < 100 else 'lb'}" for row, each in enumerate(n)],
    "times of day": lambda n: pa.array(n.astype("int32") * 1000, "time32[ms]"),
}


@pytest.mark.parametrize("kind", KINDS)
def test_a_tenfold_column_drifts_and_a_shuffled_one_does_not(directory, kind):
    make = KINDS[kind]
    moved, same = (compare(directory, make(SPREAD), make(each)) for each in (10 * SPREAD, SPREAD[::-1]))
    assert (moved.has_drifted, bool(moved.summary and moved.shares), same.has_drifted) == (True, True, False)
    assert moved.grows == (kind in {"dates", "times", "dates as text"})


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (SPREAD, [*map(str, SPREAD[1:]), "typo"]),
        (np.full(ROWS, 0.3, "float32"), np.full(ROWS, 0.3)),
        (SPREAD > 50, (SPREAD > 50).astype(int)),
        (SPREAD > 50, [*map(str, SPREAD[1:] > 50), "maybe"]),
        ([dt.date(2020, 1, 1 + n % 28) for n in SPREAD], [*(f"2020-01-{1 + n % 28:02}" for n in SPREAD), "soon"]),
    ],
)
def test_another_type_is_no_drift(directory, before, after):
    assert compare(directory, before, after).distance < 0.01


@pytest.mark.parametrize("rare", [0, 3])
@pytest.mark.parametrize("rows", [45, 75, 200])
@pytest.mark.parametrize("other", ["fog", "snow", "drizzle"])
def test_the_drift_of_categories_names_them_whatever_their_lengths(directory, other, rows, rare):
    common = ["sun", "haze", "cloudy"] * 10
    before, after = ["rain"] * rows + ["hail"] * rare, [other] * rows + ["ice"] * rare
    found = compare(directory, before + common, after + common)
    assert found.summary.startswith("rain: ")
    assert [label for label, *_ in found.shares[:2]] == ["rain", other]


def test_the_drift_of_free_text_says_that_it_shows_lengths(directory):
    found = compare(directory, *map(KINDS["free text"], (SPREAD, 10 * SPREAD)))
    assert found.summary.startswith("median length ")
    assert all(label.startswith("length ") for label, *_ in found.shares)


def test_a_large_table_is_sampled_and_its_missing_values_are_counted(directory, monkeypatch):
    monkeypatch.setattr(drift, "SAMPLE_ROWS", 100)
    found = compare(directory, SPREAD, ["NA"] * 100 + [*map(str, SPREAD[100:] + 50)])
    assert (found.missing, found.has_drifted, found.noise > 0.2) == ((0, 0.25), True, True)


def test_the_few_values_of_a_sparse_column_are_all_compared(directory, monkeypatch):
    monkeypatch.setattr(drift, "SAMPLE_ROWS", 100)
    before, after = ([*(scale * SPREAD[:50]).tolist(), *[None] * 20_000] for scale in (1, 10))
    assert compare(directory, before, after).has_drifted


@pytest.mark.parametrize("spelling", ["${}", "1/2/20{:02}"])
def test_placeholders_among_amounts_and_dates_are_missing(directory, spelling):
    cells = [spelling.format(each) for each in SPREAD]
    found = compare(directory, cells, ["NA"] * 300 + cells[300:])
    assert (found.missing, found.has_drifted) == ((0, 0.75), False)
    assert compare(directory, cells, ["NA"] * ROWS).missing == (0, 1)


@pytest.mark.parametrize(("before", "after"), [(SPREAD, [[each] for each in SPREAD]), (SPREAD[:0], SPREAD)])
def test_a_limit_does_not_pass_values_that_had_nothing_to_be_compared_with(directory, capsys, before, after):
    found = diff(directory({"t.parquet": {"x": before}}), directory({"t.parquet": {"x": after}}))
    assert verdict_of(check_limits(Limits({None: 0.2}, {}, None), found, "t@1")) == "undecided"
    assert "the drift of x cannot be measured" in capsys.readouterr().err


def test_a_limit_that_cannot_be_checked_names_the_flag_that_exempts_the_column(directory, capsys):
    found = diff(*(directory({"t.parquet": {"x": SPREAD, name: SPREAD}}) for name in ("wind speed", "wind")))
    limits = Limits({None: 0.2}, {None: 0.1, "wind": 0.1}, None)
    assert [each.result for each in check_limits(limits, found, "t@1")] == ["undecided", "failed"]
    said = capsys.readouterr().err
    for flag in (
        "--max-drift 'wind speed=1'",
        "--max-missing-increase 'wind speed=1'",
        "--max-missing-increase wind=1",
    ):
        assert f"pass {flag}\n" in said
    exempt = Limits({None: 0.2, "wind speed": 1}, {None: 0.1, "wind speed": 1, "wind": 1}, None)
    assert verdict_of(check_limits(exempt, found, "t@1")) == "passed"


@pytest.mark.heavy
def test_the_drift_of_a_wide_table_can_be_recorded(md):
    for scale in (1, 10):
        md.publish(md.draft("dataset", "wide", data={f"c{n}": SPREAD * scale for n in range(900)}))
    stored = record(md, diff(md.open("wide@1.0.0"), md.open("wide@1.1.0"))).custom
    assert (stored["abridged"], len(stored["diff"]["drift"])) == (True, 100)


@pytest.fixture
def gate(run, tmp_path):
    """Compares a table with one whose `x` is tenfold, whose `y` has lost a fifth, and that has twice the rows."""
    first = pd.DataFrame({"id": range(ROWS), "x": SPREAD, "y": SPREAD, "day": pd.Timestamp("2024-01-01")})
    second = first.assign(x=10 * SPREAD, y=first.y.where(first.id % 5 > 0), day=pd.Timestamp("2024-01-02"))
    second = pd.concat([second, second]).assign(id=range(2 * ROWS))
    for frame in (first, second, first.assign(x=None).drop(columns="y")):
        frame.to_csv(tmp_path / "t.csv", index=False)
        run("publish", "t", tmp_path / "t.csv", "--copy")
    return lambda flags, status, after="t@1.1.0": run(
        "diff", "t@1.0.0", after, "--no-record", *flags.split(), status=status
    )


def test_only_a_limit_fails_a_diff(gate):
    median = np.quantile(SPREAD, 0.5, method="lower")
    assert f"median {median} -> {10 * median}" in gate("", 0)
    assert "x has drifted by 0." in gate("--max-drift 0.2", 7)
    assert "unless it names them: day, id.\nNo limit is exceeded" in gate("--max-drift 20% --max-drift x=1", 0)
    assert "day has drifted" in gate("--max-drift day=0.5", 7)
    assert "share of y rose from 0 to 0.2" in gate("--max-missing-increase 0.1", 7)
    assert "from 400 to 800" in gate("--max-row-change 0.5", 7)
    assert json.loads(gate("--max-row-change 1 --max-missing-increase y=0.2 --json", 0).partition("No limit")[0])[
        "drift"
    ]


@pytest.mark.heavy
def test_a_limit_that_cannot_be_checked_does_not_pass(gate):
    assert "names the column 'z'" in gate("--max-drift z=0.1", 2)
    assert "is not a share" in gate("--max-drift 20", 2)
    said = gate("--max-drift 0.2", 1, "t@latest")
    assert all(f"the drift of {name} cannot be measured" in said for name in "xy")
    assert "y was removed" in gate("--max-missing-increase y=0.1", 7, "t@latest")


def test_the_guide_shows_what_the_command_prints(run, tmp_path):
    guide = (DOCS / "how-to/explore-data.md").read_text(encoding="utf-8")
    command, _, shown = guide.partition("```console\n$ synod data ")[2].partition("```")[0].partition("\n")
    for degrees in (np.arange(365) % 21, np.arange(365) % 21 * 9 // 5 + 32):
        pd.DataFrame({"day": range(365), "temperature": degrees}).to_csv(tmp_path / "w.csv", index=False)
        run("publish", "weather", tmp_path / "w.csv", "--copy", "--key", "day")
    assert run(*command.split(), status=7) == shown


@pytest.mark.parametrize(
    ("zones", "summary"),
    [
        ((None, None), "median 2024-03-01T12:00 -> 2024-04-01T12:00"),
        (("Europe/Berlin", "Europe/Berlin"), "median 2024-03-01T11:00 UTC -> 2024-04-01T10:00 UTC"),
        ((None, "Europe/Berlin"), "median 2024-03-01T12:00 UTC -> 2024-04-01T10:00 UTC"),
    ],
)
def test_times_that_were_converted_to_utc_say_so(directory, zones, summary):
    before, after = (pd.to_datetime([f"2024-0{3 + n}-01 12:00"] * ROWS).tz_localize(zones[n]) for n in (0, 1))
    found = compare(directory, pa.array(before), pa.array(after))
    assert found.summary == summary
    assert all(label.endswith("UTC") == any(zones) for label, _, _ in found.shares)


def test_two_splits_are_compared_and_their_limits_are_a_check(run, tmp_path):
    (tmp_path / "d").mkdir()
    for split, region in (("train", "north"), ("test", "south")):
        shops = [f"{region}{row % 50:02}" for row in range(300)]
        pd.DataFrame({"shop": shops}).to_csv(tmp_path / f"d/{split}.csv", index=False)
    run("publish", "d", tmp_path / "d", "--copy")
    assert "give two versions" in run("diff", "d", "--split", "train", status=2)
    said = run("diff", "d", "--split", "train", "--split", "test", "--max-drift", "0.3", status=7)
    assert ("d@1.0.0 (train) to d@1.0.0 (test)" in said, "shop has drifted by 1," in said) == (True, True)
    run("diff", "d", "d", "--split", "test", "--max-drift", "0.3", "--no-record")
    with connect(f"file:{tmp_path / 'store'}") as store:
        (check,) = Metadata(store).checks("d@1.0.0")
    assert (check.name, check.result, check.violations) == ("drift from d@1.0.0 (train to test)", "failed", 1)


def test_another_limit_or_baseline_does_not_replace_a_failed_check(run, tmp_path):
    for rows in ("1\n", "1\n2\n", "1\n3\n"):
        (tmp_path / "t.csv").write_text(f"x\n{rows}")
        run("publish", "d", tmp_path / "t.csv", "--copy")
    run("diff", "d@1.0.0", "d@latest", "--max-row-change", "0.1", status=7)
    run("diff", "d@1.0.0", "d@latest", "--max-drift", "0.9")
    run("diff", "d@1.1.0", "d@latest", "--max-row-change", "0.1")
    with connect(f"file:{tmp_path / 'store'}") as store:
        assert [each.result for each in Metadata(store).checks("d@1.2.0")] == ["failed", "passed", "passed"]


def test_only_sampled_cells_and_possible_placeholders_are_trimmed(directory, monkeypatch):
    monkeypatch.setattr(drift, "SAMPLE_ROWS", 100)
    trimmed, trim = [], pc.utf8_trim_whitespace
    monkeypatch.setattr(pc, "utf8_trim_whitespace", lambda cells: trimmed.append(len(cells)) or trim(cells))
    cells = ["red", "green "] * 5000
    assert compare(directory, cells, cells).distance == 0
    assert sum(trimmed) < 1000


def test_text_without_amounts_is_not_parsed_to_its_end(directory, monkeypatch):
    parsed, extract = [], pc.extract_regex
    monkeypatch.setattr(pc, "extract_regex", lambda cells, regex: parsed.append(len(cells)) or extract(cells, regex))
    compare(directory, ["red"] * 1000, ["red"] * 1000)
    assert sum(parsed) < 200
    amounts = [f"{n} kg" for n in range(900)]
    assert compare(directory, ["red"] * 100 + amounts, ["red"] * 100 + amounts[:300] * 3).summary.startswith("median")


@pytest.mark.parametrize("start", [0, 3])
def test_every_spelling_of_a_missing_value_is_counted(start):
    blanks = [None, "", *(chr(n) for n in range(0x3001) if chr(n).isspace())]
    placeholders = [f"{space}{each}{space}" for each in MISSING for space in ("", " ", "\t", "\u2003")]
    cells = pa.array(["x"] * start + [*blanks, *placeholders, "Nora", " a ", "\u00e9", ""])[start:]
    for is_text, shown in ((True, len(placeholders)), (False, 0)):
        reservoir = drift._Reservoir(pa.string(), is_text_in_both=is_text)
        reservoir.add(cells, np.zeros(len(cells)))
        found = reservoir.finish()
        assert found.values.to_pylist()[shown:] == ["Nora", "a", "\u00e9"]
        assert found.missing_share == (len(cells) - shown - 3) / len(cells)
        assert found.placeholder_share == shown / len(cells)
