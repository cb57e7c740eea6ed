"""Profiles and diffs agree with direct computations, for tables, directories and packages."""

import datetime as dt
import decimal
import random
from collections import Counter

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

from synod.datasets.content import ContentError, WrongKey
from synod.datasets.exploration import Overlap, Profile, SampleChange, diff, lineage, profile, profiling, record
from synod.datasets.exploration.workspace import Workspace

pytestmark = pytest.mark.heavy


@pytest.fixture
def version(md):
    return lambda data, **arguments: md.open(md.publish(md.draft("dataset", "t", data=data, **arguments)))


def test_a_profile_agrees_with_numpy(version):
    rng = np.random.default_rng(0)
    x, n, words = rng.normal(size=500), rng.integers(5, 50, 500), rng.choice(["a", "b", " ", ""], 500)
    table = {'x"; --': [*x[:-3], None, np.nan, np.inf], "n": n, "Label": words.tolist()}
    found = profile(version(table))
    floats, integers, texts = found.columns
    assert (found.count, floats.name, floats.missing, floats.distinct) == (500, 'x"; --', 2, 498)
    assert (floats.mean, floats.deviation) == pytest.approx((x[:-3].mean(), x[:-3].std(ddof=1)))
    assert floats.quartiles == pytest.approx(np.quantile(x[:-3], [0.25, 0.5, 0.75]))
    assert [count for *_, count in floats.histogram] == np.histogram(x[:-3], 20)[0].tolist()
    assert all(count == ((low <= n) & (n <= high)).sum() for low, high, count in integers.histogram)
    assert sum(count for *_, count in integers.histogram) == 500
    counts = Counter(word.strip() or "(missing)" for word in words)
    assert found.classes == {"": counts}
    assert (texts.missing, dict(texts.frequent)) == (counts.pop("(missing)"), counts)


@pytest.mark.parametrize(
    ("cells", "expected"),
    [
        (pd.Categorical(["m", "l", "s", None], ["xs", "s", "m", "l", "xl"], ordered=True), ("s", "l")),
        (pd.Categorical(["m", "l", " "], [" ", "m", "l"], ordered=True), ("m", "l")),
        (pd.Categorical([None], ["s", "l"], ordered=True), (None, None)),
        (pd.Categorical(["m", "l", "s"], ["s", "m", "l"]), ("l", "s")),
        (pd.cut([7, 12, 120], [5, 10, 100, 200]), ("(5, 10]", "(100, 200]")),
    ],
)
def test_the_range_of_categories_follows_their_order_if_they_have_one(version, cells, expected):
    (found,) = profile(version(pd.DataFrame({"size": cells}))).columns
    assert (found.minimum, found.maximum) == expected


def test_numbers_in_memory_have_the_profile_that_queries_give_without_their_cost(version, monkeypatch):
    floats = [0.1, 0.1, 1e-5, 1e-4, 3e7, 1e15, 1e16, -np.inf, np.nan, None]
    columns = {kind: pa.array(floats, kind) for kind in ("float32", "float64")}
    columns["int8"] = pa.array([-128, 127, 5, 5, None] * 2, "int8")
    columns["uint64"] = pa.array([2**64 - 1, *range(9)], "uint64")
    columns |= {"constant": [0.1] * 10, "single": [1] + [None] * 9, "none": [np.nan] * 10, "huge": [1e300] * 10}
    data, queries, rows = version(pa.table(columns)), [], Workspace.rows
    monkeypatch.setattr(Workspace, "rows", lambda *arguments: queries.append(arguments) or rows(*arguments))
    in_memory = profile(data).columns
    assert len(queries) < len(columns)
    monkeypatch.setattr(profiling, "EXACT_ROWS_MAX", 0)
    for one, other in zip(in_memory, profile(data).columns, strict=True):
        assert (one.mean, one.deviation) == pytest.approx((other.mean, other.deviation))
        for name in ("missing", "distinct", "minimum", "maximum", "frequent", "histogram"):
            assert getattr(one, name) == getattr(other, name)


def test_every_arrow_type_is_profiled_and_compared(version):
    def table(n):
        moment = dt.datetime(2024, 1, n, tzinfo=dt.UTC)
        values = [[n, 2], {"a": n}, b"\xff" * n, "x" * 500 + str(n), moment, moment.date(), n == 1, 1e300 * n]
        values += [decimal.Decimal(n) / 4, dt.timedelta(n), dt.time(n), 2**62 + n]
        columns = {f"c{k}": pa.array([each, None]) for k, each in enumerate(values)}
        columns["category"] = pa.array([str(n), None]).dictionary_encode()
        columns["half"] = pa.array(np.array([n, np.nan], "f2"))
        columns["nanoseconds"] = pa.array([n, None], pa.timestamp("ns"))
        return version(pa.table({"id": [1, 2], "null": pa.nulls(2), **columns}), key="id")

    first = table(1)
    assert {(each.missing, each.distinct) for each in profile(first).columns[2:]} == {(1, 1)}
    assert diff(first, table(2)).changed_by_column == dict.fromkeys(first.schema.names[2:], 1)
    assert profile(version(pa.table({"a": pa.array([], "int64")}))).count == 0


@pytest.mark.parametrize("seed", range(2))
def test_a_diff_agrees_with_sets(version, seed):
    rng = random.Random(seed)
    old, new = ({n: (rng.choice("ab"), rng.choice([1, 2, None])) for n in rng.sample(range(60), 40)} for _ in "12")

    def table(rows):
        return {"id": list(rows), "s": [s for s, _ in rows.values()], "n": [n for _, n in rows.values()]}

    found = diff(version(table(old), key="id"), version(table(new)), examples=99)
    changed = [n for n in new if old.get(n, new[n]) != new[n]]
    assert (found.added, found.removed, found.changed) == (len(new.keys() - old), len(old.keys() - new), len(changed))
    assert found.changed_by_column == {
        name: sum(old[n][k] != new[n][k] for n in changed) for k, name in enumerate("sn")
    }
    assert [int(each.after["id"]) for each in found.examples if each.before and each.after] == changed
    keyless = diff(*(version({name: table(rows)[name] for name in "sn"}) for rows in (old, new)))
    gained = (Counter(new.values()) - Counter(old.values())).total()
    assert (keyless.key, keyless.added, keyless.removed, keyless.unchanged) == ((), gained, gained, 40 - gained)


def test_a_change_of_type_alone_changes_no_row(version):
    before, after = version({"id": [1, 2], "n": [1, 2], "old": [0, 0]}), version({"id": ["2", "1"], "n": [2.5, 1.0]})
    found = diff(before, after, key="id")
    assert found.examples == (SampleChange({"id": "2", "n": "2"}, {"id": "2", "n": "2.5"}),)
    assert (found.columns_removed, found.columns_retyped["n"]) == ({"old": "int64"}, ("int64", "double"))
    with pytest.raises(WrongKey, match="same old"):
        diff(before, before, key="old")
    with pytest.raises(ContentError, match="no column 'old'"):
        diff(before, after, key="old")


def test_directories_are_compared_by_digest_and_leaks_are_counted(directory, version):
    files = {"train/cat/1.png": "1", "train/dog/2.png": "2", "train/dog/3.png": "3", "test/cat/4.png": "4"}
    before = directory(files)
    after = directory({**files, "train/dog/3.png": "x", "test/cat/5.png": "1", "README.md": "r"})
    found = profile(after)
    assert (found.unit, found.count, found.duplicates, found.shared) == ("files", 5, 1, (Overlap("train", "test", 1),))
    assert found.classes == {"": {"cat": 3, "dog": 2}, "train": {"dog": 2, "cat": 1}, "test": {"cat": 2}}
    changes = diff(before, after)
    assert (changes.added, changes.changed, changes.files) == (1, 1, {"added": 2, "removed": 0, "changed": 1})
    assert (changes.shared_before, changes.moved) == ((), (Overlap("train", "test", 1),))
    with pytest.raises(ContentError, match="cannot be compared"):
        diff(before, version({"a": [1]}))


def test_splits_of_a_table_share_rows_that_differ_only_in_key_or_label(md, directory, version):
    data = directory({"train.csv": "text,label\nx,1\ny,0\n", "test.csv": "text,label\nx,0\nz,1\n"})
    assert (profile(data).count, profile(data).shared) == (4, (Overlap("train", "test", 1),))
    assert profile(data.split("test")).count == 2
    rows = version({"id": [1, 2, 3], "text": ["x", "y", "x"]}, key="id").artifact
    split = md.publish(md.draft("split", "s", of=[rows], data={"id": [1, 2, 3], "part": ["a", "a", "b"]}))
    assert profile(md.open(md.package("p", [rows, split]))).shared == (Overlap("a", "b", 1),)


def test_a_recorded_profile_reads_back_and_a_large_one_is_abridged(md, version, monkeypatch):
    found = profile(version({"a": list(range(99)), "b": list(range(99))}))
    assert lineage.recorded(record(md, found), Profile) == found
    monkeypatch.setattr(lineage, "BYTES_MAX", 600)
    note = record(md, found)
    assert (note.custom["abridged"], lineage.recorded(note, Profile).columns[0].histogram) == (True, ())


def test_values_that_share_a_hash_or_a_double_are_told_apart(version):
    wide = pa.decimal128(30, 2)
    columns = {
        "widened": (pa.array([-1, 5], "int32"), [0, 5]),
        "duration": ([dt.timedelta(1)] * 2, [dt.timedelta(30), dt.timedelta(1)]),
        "decimal": tuple(pa.array([decimal.Decimal(each), 1], wide) for each in ("-0.01", "0")),
        "rounded": ([2**53 + 1, 2**60], [2.0**53, 2.0**60]),
        "signed": ([1, 0], [1.5, -0.0]),
    }
    before, after = (version(pa.table({"id": [1, 2]} | {k: v[n] for k, v in columns.items()})) for n in range(2))
    assert diff(before, after, key="id").changed_by_column == dict.fromkeys(columns, 1)


@pytest.mark.parametrize(
    "cells",
    [
        ["1", "2.50", "-0.5", "", "NA"],
        ["1", "20", "", "NA"],
        ["True", "False", ""],
        ["2024-01-05T10:00:00", "2024-01-05T10:00:30", ""],
    ],
)
def test_a_cell_that_turns_its_column_into_text_is_the_only_change(table, cells):
    def version(name, last):
        return table(name, "id,x\n" + "".join(f"{n},{cell}\n" for n, cell in enumerate([*cells, last])))

    before, after = version("a.csv", cells[0]), version("b.csv", "see note")
    for found in (diff(before, after, key="id"), diff(after, before, key="id")):
        assert (list(found.columns_retyped), found.changed) == (["x"], 1)


def test_the_width_of_arrows_offsets_is_no_change_of_type(version):
    cells = {"text": ["a"], "bytes": [b"a"], "words": [["a"]]}
    large = {"text": pa.large_string(), "bytes": pa.large_binary(), "words": pa.large_list(pa.large_string())}
    assert not diff(version(pa.table(cells)), version(pa.table(cells, pa.schema(large)))).columns_retyped


def test_lost_digits_are_a_change(version):
    before = version({"id": [1, 2, 3], "x": ["007", "9007199254740993", "7"]}, key="id")
    assert diff(before, version({"id": [1, 2, 3], "x": [7.0, 2.0**53, 7.0]}, key="id")).changed == 2


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ([{"a": 1, "b": 2}, {"a": 1, "b": 2}], [{"b": 2, "a": 1}, {"b": 1, "a": 2}]),
        ([[{"a": 1}], [{"a": 1}]], [[{"a": 1}], [{"a": 1, "new": "x"}]]),
        ([[1, 2], [3]], [[1, 2], [3.5]]),
    ],
)
def test_a_wider_nested_type_does_not_change_every_row(version, before, after):
    old, new = (version(pa.table({"id": [1, 2], "v": each}), key="id") for each in (before, after))
    assert diff(old, new).changed_by_column == diff(new, old).changed_by_column == {"v": 1}


def test_a_nested_integer_that_a_float_rounds_has_changed(version):
    old, new = (version({"id": [1], "v": [[each]]}, key="id") for each in (2**53 + 1, 2.0**53))
    assert diff(old, new).changed == 1


def test_a_profile_names_the_zone_of_times_and_shows_periods_as_text(version):
    pd = pytest.importorskip("pandas")
    times = pd.to_datetime(["2020-01-01"] * 2).tz_localize("Asia/Tokyo")
    time, month = profile(
        version(pd.DataFrame({"t": times, "m": pd.period_range("2020-01", periods=2, freq="M")}))
    ).columns
    assert time.minimum == time.maximum == time.frequent[0][0] == "2019-12-31 15:00:00+00:00"
    assert (month.minimum, month.maximum, month.mean) == ("2020-01", "2020-02", None)


def test_a_new_class_changes_no_other_file(md, tmp_path):
    def publish_with(*names):
        for name in names:
            (tmp_path / "pets" / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / "pets" / name).write_text(name)
        return md.open(md.publish(md.draft("dataset", "pets", data=tmp_path / "pets", copy=True)))

    changes = diff(publish_with("cat/1.png", "dog/2.png"), publish_with("ant/3.png"))
    assert (changes.added, changes.changed, changes.unchanged) == (1, 0, 2)


@pytest.mark.parametrize("given", [pa.table({"a": [1]}), {"a": [1]}, "pets@1.0.0"], ids=["table", "dict", "name"])
def test_anything_but_an_opened_version_is_refused_with_the_call_that_opens_one(version, given):
    data = version({"a": [1]})
    for call in (lambda: profile(given), lambda: diff(given, data), lambda: diff(data, given)):
        with pytest.raises(TypeError, match=rf"not {type(given).__name__}: pass md\.open"):
            call()


def test_a_wrapper_that_delegates_to_an_opened_version_is_accepted(version):
    data = version({"a": [1]})

    class Wrapper:
        def __getattr__(self, name):
            return getattr(data, name)

    assert profile(Wrapper()) == profile(data)
