"""The filter language: evaluation, and the positions of syntax errors."""

import random
import re
from typing import Any

import pytest

from synod.metadata import FilterError
from synod.metadata.query.evaluator import compile_filter
from synod.metadata.query.filters import parse
from synod.metadata.query.plan import parse_order

FACTS = {
    "name": "resnet_50",
    "state": "LIVE",
    "uri": None,
    "properties.acc": 0.93,
    "properties.epochs": 12,
    "properties.good": True,
    "properties.learning rate": 0.1,
    "context": ["exp7", "exp8"],
}


def truth(source: str) -> bool | None:
    def value(field: Any) -> Any:
        found = FACTS.get(str(field))
        return [] if found is None and field.multiple else found

    return compile_filter(parse(source))(value)


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("", True),
        ("name = 'resnet_50'", True),
        ("name != 'resnet_50'", False),
        ("properties.acc > 0.9", True),
        ("properties.acc>=0.93 and properties.epochs<12.5", True),
        ("properties.epochs IN (1, 12)", True),
        ("properties.epochs NOT IN (1, 12)", False),
        ("name LIKE 'res%'", True),
        ("name LIKE 'resnet_5'", False),
        ("name LIKE 'resnet\\_50'", True),
        ("name LIKE '%x_50'", False),
        ("name NOT LIKE 'vgg%'", True),
        ("uri IS NULL", True),
        ("uri IS NOT NULL", False),
        ("uri = 'x'", None),
        ("NOT uri = 'x'", None),
        ("uri = 'x' OR name LIKE 'r%'", True),
        ("uri = 'x' AND name LIKE 'r%'", None),
        ("uri = 'x' AND name LIKE 'z%'", False),
        ("name ILIKE 'R%' AND name NOT ILIKE 'Z%'", True),
        ("properties.good = TRUE", True),
        ('properties."learning rate" = 1e-1', True),
        ("context = 'exp7'", True),
        ("context != 'exp7'", False),
        ("context NOT IN ('exp1', 'exp2')", True),
        ("context IS NULL", False),
        ("NOT (state = 'LIVE' OR state = 'DRAFT') OR name = 'it''s'", False),
        ("state = 'a' OR state = 'LIVE' AND name = 'b'", False),
    ],
)
def test_a_filter_evaluates_as_specified(source, expected):
    assert truth(source) is expected


@pytest.mark.parametrize(
    ("source", "position"),
    [
        ("name", 4),
        ("name = ", 7),
        ("name = 'x' name", 11),
        ("colour = 'x'", 0),
        ("state = 'x' AND size > 3", 16),
        ("(name = 'x'", 11),
        ("name = NULL", 7),
        ("name LIKE 3", 10),
        ("name IN 'x'", 8),
        ("name IN ('x'", 12),
        ("name IS 3", 8),
        ("name ~ 'x'", 5),
        ("name = 'x", 7),
        ("things.x = 3", 0),
        ("properties. = 3", 12),
        ("NOT", 3),
        ("name = 12abc", 7),
    ],
)
def test_a_filter_that_does_not_parse_says_where(source, position):
    with pytest.raises(FilterError) as raised:
        parse(source)
    assert raised.value.position == position
    assert f"position {position}" in str(raised.value)


def test_excessive_nesting_is_rejected_without_a_recursion_error():
    with pytest.raises(FilterError, match="nested more than"):
        parse("(" * 5000 + "name = 'x'" + ")" * 4000)


@pytest.mark.heavy
def test_any_text_is_evaluated_or_rejected():
    draw = random.Random(1)
    fragments = [
        *("name = 'x'", "uri IS NULL", "context NOT IN ('exp7', 1)", "custom.a LIKE '%\\'", "metrics.m.max >= 1e999"),
        *(" AND ", " OR ", "NOT ", " IN ", " IS ", "TRUE", "params.", "9" * 1100, *"().,'\"`=<é\x00"),
    ]
    outcomes = set()
    for _ in range(5000):
        source = "".join(draw.choices(fragments, [6] * 8 + [1] * (len(fragments) - 8), k=draw.randint(1, 5)))
        try:
            result = truth(source)
        except FilterError as error:
            assert 0 <= error.position <= len(source)  # noqa: PT017 - either outcome is allowed
        else:
            outcomes.add(result)
            assert truth(f"NOT ({source})") is (None if result is None else not result)
    assert outcomes == {True, False, None}


@pytest.mark.parametrize(
    "field",
    [
        "metrics.val/acc",
        "metrics.val/top-5.max",
        "metrics.recall@10",
        "metrics.1cycle",
        "params.layers.0.size",
        "tags.in",
    ],
)
def test_a_filter_reads_a_name_as_an_order_does(field):
    assert parse(f"{field}>-.5")[:3] == (parse_order(field).field, ">", -0.5)


@pytest.mark.parametrize(
    "field", ["metrics.val acc", "metrics.train.loss", "metrics.mAP(B).max", "params.drop%", "metrics.mAP@0.5"]
)
def test_a_name_that_needs_quotes_is_refused_with_its_spelling(field):
    with pytest.raises(FilterError, match="double quotes") as raised:
        parse(f"params.a = 1 AND {field} > 0.9")
    advised = re.search(r"double quotes: (.*)\) at position", raised.value.reason)[1]
    assert parse(f"{advised} > 0.9").field == parse_order(field).field
