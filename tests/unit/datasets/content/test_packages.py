"""Packages: annotations and splits are joined to the data set's rows by key."""

import random

import pandas as pd
import pytest

from synod.datasets.content import ContentError, WrongKey

pytestmark = pytest.mark.heavy

PEOPLE = {"id": [3, 1, 2], "name": ["c", "a", "b"]}


@pytest.fixture
def people(md):
    return md.publish(md.draft("dataset", "people", data=PEOPLE, key="id"))


def annotation(md, of, name, data, **arguments):
    return md.publish(md.draft(arguments.pop("kind", "annotation"), name, of=[of], data=data, **arguments))


def test_annotations_and_splits_are_joined_by_key(md, people):
    labels = annotation(md, people, "labels", {"id": [1, 3, 9], "label": ["x", "y", "z"]})
    parts = annotation(md, people, "parts", {"id": [1, 2, 3], "part": ["test", "train", "train"]}, kind="split")
    data = md.open(md.package("all", [people, labels, parts]))
    assert data.to_arrow().to_pydict() == {**PEOPLE, "label": ["y", "x", None], "part": ["train", "test", "train"]}
    assert data.to_arrow(["label"], [("part", "==", "train"), ("name", "!=", "b")]).to_pydict() == {"label": ["y"]}
    assert set(data.parts) == {"people@1.0.0", "labels@1.0.0", "parts@1.0.0"}
    assert data.parts["labels@1.0.0"].to_arrow().num_rows == 3


def test_a_split_with_only_keys_filters_the_rows(md, people):
    chosen = annotation(md, people, "chosen", {"id": [2, 3]}, kind="split")
    assert md.open(md.package("some", [people, chosen])).to_arrow()["id"].to_pylist() == [3, 2]


def test_clashing_column_names_are_prefixed(md, people):
    names = annotation(md, people, "nicknames", {"id": [1], "name": ["al"]})
    data = md.open(md.package("named", [people, names]))
    assert data.to_arrow().to_pydict() == {**PEOPLE, "nicknames.name": [None, "al", None]}


def test_a_key_may_have_several_columns(md):
    chance = random.Random(1)
    keys = [(a, b) for a in range(30) for b in "xyz"]
    chance.shuffle(keys)
    rows = pd.DataFrame(keys, columns=["a", "b"])
    data = md.publish(md.draft("dataset", "rows", data=rows, key=["a", "b"]))
    chance.shuffle(keys)
    found = pd.DataFrame([(a, b, f"{a}{b}") for a, b in keys[:50]], columns=["a", "b", "both"])
    package = md.package("both", [data, annotation(md, data, "both-labels", found)])
    expected = rows.merge(found, how="left", on=["a", "b"])
    assert md.open(package).to_arrow().to_pylist() == [
        {**row, "both": row["both"] if isinstance(row["both"], str) else None} for row in expected.to_dict("records")
    ]


def test_an_annotation_without_data_adds_no_column(md, people):
    note = md.publish(md.draft("annotation", "note", of=[people], properties={"by": "me"}))
    assert md.open(md.package("noted", [people, note])).to_arrow().to_pydict() == PEOPLE


@pytest.mark.parametrize(
    ("data", "message"),
    [
        ({"name": ["a"], "label": [1]}, "no column 'id'"),
        ({"id": [1, 1], "label": [1, 2]}, "two have the same"),
        ({"id": [1, None], "label": [1, 2]}, "has no id"),
    ],
)
def test_an_annotation_with_an_invalid_key_is_rejected_before_publication(md, people, data, message):
    with pytest.raises(WrongKey, match=message):
        md.draft("annotation", "labels", of=[people], data=data)
    assert [each.name for each in md.assets()] == ["people"]


def test_keys_of_other_types_are_cast_or_rejected(md, people):
    texts = annotation(md, people, "texts", {"id": ["1", "3"], "label": [1, 2]})
    assert md.open(md.package("t", [people, texts])).to_arrow()["label"].to_pylist() == [2, 1, None]
    lists = annotation(md, people, "lists", {"id": [True], "label": [1]})
    odd = md.publish(md.draft("dataset", "odd", data={"id": [[1]]}))
    with pytest.raises(WrongKey, match="list"):
        md.open(md.package("o", [odd, lists])).to_arrow()


def test_a_package_of_two_data_sets_has_no_single_table(md, people):
    other = md.publish(md.draft("dataset", "other", data={"x": [1]}))
    data = md.open(md.package("two", [people, other]))
    with pytest.raises(ContentError, match=r"other@1\.0\.0"):
        data.to_arrow()
    assert data.parts["other@1.0.0"].to_arrow().to_pydict() == {"x": [1]}


def test_a_fold_is_selected_by_its_number(md, people):
    folds = annotation(md, people, "folds", {"id": [1, 2, 3], "fold": [0, 1, 0]}, kind="split")
    assert md.open(md.package("all", [people, folds])).split(0).to_arrow()["id"].to_pylist() == [3, 1]


@pytest.mark.parametrize(
    ("years", "message"),
    [
        ([1, 2, 3, 2], "two have the same id and year: rows 2 and 4 have 'a' and 2"),
        ([1, 2, None, 4], "row 3 of .* has no year:"),
    ],
)
def test_an_invalid_key_is_reported_with_its_row(md, years, message):
    with pytest.raises(WrongKey, match=message):
        md.draft("dataset", "t", data={"id": ["a"] * 4, "year": years}, key=["id", "year"])
