"""Profiles and diffs name duplicates and classes, and give the same results for any grouping of columns."""

import pytest

from synod.datasets.content.connectors.delimited_text import DelimitedText
from synod.datasets.exploration import diff, profile


def pairs(duplicates):
    return [(str(each.sample), str(each.original)) for each in duplicates]


@pytest.mark.heavy
def test_leaked_duplicate_and_moved_samples_are_named(md, directory):
    rows = directory({"train.csv": "a,b\n1,2\n3,4\n1,2\n", "test.csv": "a,b\n5,6\n3,4\n"})
    found = profile(rows)
    assert pairs(found.leaked_samples) == [("row 2 (test)", "row 2 (train)")]
    assert len(found.duplicate_samples) == found.duplicates == 2
    for each in found.duplicate_samples:
        assert rows.split(each.sample.split)[each.sample.index] == rows.split(each.original.split)[each.original.index]
    before, after = (directory({"train/1.png": one, "test/2.png": "b"}) for one in "ab")
    changes = diff(before, after)
    assert pairs(changes.leaked_samples) == [("test/2.png (test)", "train/1.png (train)")]
    assert pairs(changes.moved_samples) == [("train/1.png (train)", "test/2.png (test)")]
    keyed = md.open(md.draft("dataset", "k", data={"id": [7, 8, 9], "text": ["NA"] * 3}, key="id"))
    found = profile(keyed, examples=1)
    assert (pairs(found.duplicate_samples), found.columns[1].placeholders) == ([("id=8", "id=7")], {"NA": 3})


def test_each_box_counts_for_its_class(md):
    found = profile(md.open(md.draft("dataset", "d", data={"n": [1, 2, 3], "label": [["cat", "dog"], ["cat"], []]})))
    assert (found.classes[""], found.label_counts) == ({"cat": 2, "dog": 1, "(missing)": 1}, {"": 4})


@pytest.mark.heavy
def test_groups_of_columns_change_no_result_and_parse_a_file_once(table, monkeypatch):
    old = table("old.csv", "id,a,b,c,d\n1,1,2,1,2\n2,2,1,2,1\n3,1,1,1,1\n4,0,0,0,0\n")
    new = table("new.csv", "id,a,b,c,d\n1,1,2,1,9\n2,9,1,9,1\n3,9,1,1,1\n5,0,0,0,0\n")

    def results():
        return profile(old), diff(old, new), diff(old, new, key="id", examples=2)

    expected = results()
    for module in ("column_groups", "workspace"):
        monkeypatch.setattr(f"synod.datasets.exploration.{module}.COLUMNS_MAX", 2)
    assert results() == expected
    scans, parse = [], DelimitedText._parse
    monkeypatch.setattr(DelimitedText, "_parse", lambda *arguments: scans.append(1) or parse(*arguments))
    profile(old)
    assert len(scans) == 1


@pytest.mark.parametrize("key", ["id", None])
def test_a_diff_with_examples_parses_each_file_once(table, monkeypatch, key):
    old, new = table("old.csv", "id,a\n1,x\n2,y\n3,z\n"), table("new.csv", "id,a\n2,y\n3,w\n4,v\n")
    scans, parse = [], DelimitedText._parse
    monkeypatch.setattr(DelimitedText, "_parse", lambda *arguments: scans.append(1) or parse(*arguments))
    assert {"id": "4", "a": "v"} in [each.after for each in diff(old, new, key=key).examples]
    assert len(scans) == 2
