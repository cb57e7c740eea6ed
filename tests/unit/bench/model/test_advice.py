"""Tests of the protocol decision tree."""

import pytest

from bench.model import ModelError
from bench.model.advice import LEAVES, QUESTIONS, Advice, Question, advise, extrapolations

WAYS = [
    ({"consensus": False}, "atomic-storage"),
    ({"consensus": True, "wan": False, "read-heavy": True}, "lan-leaderless"),
    ({"consensus": True, "wan": False, "read-heavy": False}, "lan-leader"),
    ({"consensus": True, "wan": True, "locality": False}, "wan-leaderless"),
    ({"consensus": True, "wan": True, "locality": True, "dynamic": False}, "paxos-groups"),
    (
        {"consensus": True, "wan": True, "locality": True, "dynamic": True, "region-failure": False},
        "hierarchical",
    ),
    ({"consensus": True, "wan": True, "locality": True, "dynamic": True, "region-failure": True}, "wpaxos"),
]


@pytest.mark.parametrize(("answers", "leaf"), WAYS)
def test_each_path_ends_at_its_leaf(answers, leaf):
    result = advise(answers)
    assert isinstance(result, Advice)
    assert result.leaf.name == leaf
    assert [question.name for question, _ in result.path] == list(answers)


def test_every_leaf_is_reachable():
    assert {leaf for _, leaf in WAYS} == set(LEAVES)


def test_an_unanswered_question_is_returned():
    result = advise({"consensus": True, "wan": True})
    assert isinstance(result, Question)
    assert result.name == "locality"


def test_an_unknown_question_is_rejected():
    with pytest.raises(ModelError, match="there is no question 'colour'"):
        advise({"colour": True})


def test_questions_lead_to_questions_or_leaves():
    for question in QUESTIONS.values():
        for way in (question.yes, question.no):
            assert way in QUESTIONS or way in LEAVES


def test_parameters_outside_the_study_are_flagged():
    assert extrapolations(replicas=9, round_trip_ms_max=204, value_bytes=100, durable=False) == []
    message = extrapolations(replicas=25, round_trip_ms_max=400, value_bytes=4096, durable=True)
    assert len(message) == 4
    assert "25" in message[0]
