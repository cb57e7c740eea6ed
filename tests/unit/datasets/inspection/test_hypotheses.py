"""The labels that the built-in hypotheses produce."""

import numpy as np
import pytest

from synod.datasets.inspection import (
    InspectionError,
    Records,
    WrongLabels,
    WrongShape,
    annotated,
    frequent_ngrams,
    hypothesis,
    masks,
    ngrams,
    patterns,
    rules,
    words,
)


def marked(hypotheses, records, column=0):
    """The labels of each record as text: ``.#`` for two symbols."""
    (block,) = Records(records).blocks(len(records), 0)
    rows, _ = hypotheses.labels(block)
    ends = np.cumsum(block.lengths)
    found = {
        place: "".join(".#"[label] for label in rows[end - length : end, column])
        for place, end, length in zip(block.places, ends, block.lengths, strict=True)
    }
    return [found[place] for place in range(len(records))]


def test_a_word_matches_only_whole_words():
    (found,) = words("OR")
    assert marked(found, ["ORDER OR OR", "OR"]) == ["......##.##", "##"]


def test_a_word_is_not_a_regular_expression():
    (found,) = words("a.c")
    assert marked(found, ["abc a.c"]) == ["....###"]


def test_ngram_occurrences_may_overlap():
    (found,) = ngrams("aa")
    assert marked(found, ["aaab", "aba"]) == ["###.", "..."]


def test_records_may_be_lists_of_words():
    (word,), (pair,) = words("the"), ngrams(("the", "cat"))
    records = [["the", "cat", "saw", "the", "dog"]]
    assert marked(word, records) == ["#..#."]
    assert marked(pair, records) == ["##..."]


def test_frequent_ngrams_are_ordered_deterministically():
    found = frequent_ngrams(["abab", "ab", "cd", "cd", "xy"], 2, 3)
    assert [each.names[0] for each in found] == ["2-gram ab", "2-gram cd", "2-gram ba"]


def test_a_regular_expression_labels_its_matches():
    (found,) = patterns({"number": r"\d+"})
    assert marked(found, ["a12b3", "x"]) == [".##.#", "."]


GRAMMAR = """
start: sum
sum: product | sum "+" product
product: digit | product "*" digit
digit: "0".."9"
"""


@pytest.mark.parametrize("parser", ["lalr", "earley"])
def test_a_grammar_rule_labels_the_text_that_it_produced(parser):
    pytest.importorskip("lark")
    found = rules(GRAMMAR, ["product", "digit"], parser=parser, edges=True)
    assert found.names[:3] == ("rule product", "rule product begins", "rule product ends")
    text = ["1+2*3+4"]
    assert marked(found, text, 0) == ["#.###.#"]
    assert marked(found, text, 1) == ["#.#...#"]
    # Nested matches of a rule have their own end labels.
    assert marked(found, text, 2) == ["#.#.#.#"]
    assert marked(found, text, 3) == ["#.#.#.#"]


def test_unknown_rules_invalid_grammars_and_unparsable_records_are_reported():
    pytest.importorskip("lark")
    with pytest.raises(InspectionError, match=r"no rules \['verb'\]; it has \['start', 'sum', 'product', 'digit'\]"):
        rules(GRAMMAR, ["verb"])
    with pytest.raises(InspectionError, match="rejected the grammar"):
        rules("start: missing")
    with pytest.raises(InspectionError, match="does not allow the record '1\\+'"):
        marked(rules(GRAMMAR), ["1+"])


def test_annotations_follow_their_records_through_the_random_order():
    values = np.arange(100) % 3 == 0
    (found,) = annotated({"third": values})
    for block in Records(np.arange(100.0)[:, None]).blocks(30, 7):
        rows, grid = found.labels(block)
        assert grid == ()
        assert (rows[:, 0] == values[block.places]).all()


def test_annotations_may_be_as_long_as_their_texts():
    (found,) = annotated({"own": [[1, 0], [0, 0, 1]]})
    assert marked(found, ["ab", "cde"]) == ["#.", "..#"]


def test_labels_are_yes_or_no():
    (block,) = Records(["ab", "cd"]).blocks(2, 0)
    with pytest.raises(WrongLabels, match="'kind' returned labels other than 0 and 1"):
        hypothesis("kind", lambda texts: [2 for _ in texts]).labels(block)


def test_labels_fit_their_records():
    (block,) = Records(["ab", "cde"]).blocks(2, 0)
    with pytest.raises(WrongShape, match="one row per symbol"):
        hypothesis("short", lambda texts: [[1] for _ in texts]).labels(block)
    with pytest.raises(WrongShape, match="expected \\(records, height, width\\)"):
        masks({"flat": np.zeros((2, 3))})
    with pytest.raises(WrongShape, match="has 1 record, and the data have more"):
        annotated({"few": [1]})[0].labels(block)
