"""A parameter is found by the text that a program logs or a table shows, whatever its type."""

import json

import pytest

VALUES = [None, True, 64, 0.5, "adam", [], [64], [64, 32], ["flip", "crop"], [None, 0.5], [[1, 2], [3, 4]]]


@pytest.fixture
def sweep(lab):
    for number, value in enumerate(VALUES):
        with lab.execution("Train", name=str(number), params={"p": value}):
            pass
    with lab.execution("Train", name="without"):
        pass
    return lambda source: {each.name for each in lab.find("Train", source)}


def test_every_value_equals_its_text_and_does_not_differ_from_it(sweep):
    for number, value in enumerate(VALUES):
        spellings = [str(value)]
        if isinstance(value, list):
            spellings += [json.dumps(value), str(tuple(value))]
        for text in (each.replace("'", "''") for each in spellings):
            same, others = sweep(f"params.p = '{text}'"), sweep(f"params.p != '{text}'")
            assert str(number) in same - others, text
            assert (same ^ others) | {"0"} == set(map(str, range(len(VALUES)))), text


def test_elements_and_missing_values_are_still_found(sweep):
    assert sweep("params.p = '[64, 32]'") == {"7"}
    assert sweep("params.p = 'flip'") == sweep("params.p LIKE 'cr%'") == {"8"}
    assert sweep("params.p = 64") == {"2", "6", "7"}
    assert sweep("params.p IS NULL") == {"0", "without"}


def test_the_text_of_none_or_a_list_counts_only_if_a_constant_is_all_of_it(sweep):
    assert sweep("params.p = '64'") == {"2"}
    assert sweep("params.p = 'None'") == {"0"}
    assert sweep("params.p IN ('None', '[64]', 'adam', 0.5)") == {"0", "3", "4", "6", "9"}
    assert sweep("params.p LIKE '%'") == {"1", "2", "3", "4", "8"}
    assert not sweep("params.p LIKE '%,%'")


@pytest.mark.parametrize(
    "source",
    [
        "params.p != 'adam'",
        "params.p != '[64]'",
        "NOT params.p = 'adam'",
        "params.p NOT IN ('adam', '[]')",
        "params.p NOT LIKE 'a%'",
    ],
)
def test_none_differs_from_every_constant_and_a_missing_parameter_from_none(lab, sweep, source):
    lab.delete_all("Train", source)
    assert sweep("params.p IS NULL") == {"without"}
