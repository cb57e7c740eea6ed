"""Learning transformations from labelled errors and applying them to other values."""

import random

import pytest

from synod.datasets.detection import Table
from synod.datasets.detection.augmentation import AugmentationPolicy, Example, Transformation, learn


@pytest.mark.parametrize(
    ("right", "wrong", "others"),
    [
        ("12", "12 oz", {"7": "7 oz"}),
        ("0.5", "$0.5", {"7": "$7"}),
        ("Rome IT", "Rome", {"Oslo IT": "Oslo"}),
        ("vienna", "VIENNA", {"rome": "ROME"}),
        ("", "N/A", {"7": "N/A"}),
        ("7", "", {"8": ""}),
        ("2024-05-01", "24-05-01", {"2023-05-01": "23-05-01"}),
    ],
)
def test_a_learned_transformation_applies_to_other_values(right, wrong, others):
    changes = learn(right, wrong)
    for value, corrupted in {right: wrong, **others}.items():
        assert apply(changes, value) == corrupted


def test_a_global_letter_substitution_generalizes():
    assert apply(learn("banana", "bxnxnx"), "eeee") == "xxxx"


def apply(changes, value):
    for change in changes:
        value = change.apply(value, random.Random(0))
    return value


def test_a_swapped_value_yields_no_transformation():
    assert learn("Ljubljana", "Oslo") == []


def test_any_pair_can_be_learnt_and_any_value_changed():
    draw = random.Random(5)
    letters = "ab1 .-ü"
    for _ in range(500):
        right, wrong, other = ("".join(draw.choices(letters, k=draw.randrange(9))) for _ in range(3))
        if right != wrong:
            assert isinstance(apply(learn(right, wrong), other), str)


def test_an_error_seen_in_one_column_stays_there():
    table = Table.of({"size": ["1", "2", "3", "4"], "city": ["Oslo", "Rome", "Bern", "Graz"]})
    policy = AugmentationPolicy(table, [Example(0, each, f"{each} cm") for each in ("1", "2", "3", "4")])
    drawn = [made for _ in range(200) if (made := policy.draw(random.Random(_)))]
    inside = [value for _, column, value, _ in drawn if column == 0]
    assert len(inside) > 0.8 * len(drawn)
    assert all(value.endswith(" cm") for value in inside)


def test_an_error_seen_in_several_columns_spreads_to_all():
    table = Table.of({name: ["aaa", "bbb", "ccc", "ddd"] for name in "pqrs"})
    policy = AugmentationPolicy(table, [Example(0, "abc", "axc"), Example(1, "abd", "axd")])
    columns = {made[1] for seed in range(200) if (made := policy.draw(random.Random(seed)))}
    assert columns == {0, 1, 2, 3}


def test_an_inapplicable_transformation_leaves_the_value_unchanged():
    assert Transformation("cut end", " IT").apply("Oslo", random.Random(0)) == "Oslo"
    assert Transformation("one", "x").apply("", random.Random(0)) == ""
