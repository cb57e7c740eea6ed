"""Answers to writes that are ordered key by key."""

from unittest.mock import Mock

import pytest

from replica.kv.batches import decode_results
from replica.kv.operations import Failed, Failure, Written
from replica.kv.outcomes import Outcome
from replica.node.clients.per_key import PerKeySessions
from replica.node.config import Limits


@pytest.fixture
def sessions():
    sessions = PerKeySessions(Mock(), cluster="test", limits=Limits(), batch_max=512, metrics=Mock())
    for session in (7, 8):
        sessions.by_session[session] = sessions.attach()
    return sessions


def outcome(sequence, *results, session=7):
    return Outcome(session=session, sequence=sequence, count=len(results), answers=list(results))


def told(sessions, session=7):
    answers = sessions.by_session[session].take().results
    return sorted((each.first_sequence, decode_results(each.results, each.count)) for each in answers)


def test_puts_that_follow_each_other_are_answered_as_one_in_whatever_order_they_were_applied(sessions):
    sessions.writes.answer_all([outcome(2, Written(20)), outcome(5, Written(50)), outcome(1, Written(10))])
    assert told(sessions) == [(1, [Written(10), Written(20)]), (5, [Written(50)])]


def test_answers_of_different_sessions_stay_apart(sessions):
    sessions.writes.answer_all([outcome(1, Written(10)), outcome(2, Written(20), session=8)])
    assert told(sessions) == [(1, [Written(10)])]
    assert told(sessions, 8) == [(2, [Written(20)])]


def test_a_key_that_does_not_know_the_session_speaks_for_no_other(sessions):
    unknown = Failed(0, Failure.SESSION_UNKNOWN, "", 9)
    sessions.writes.answer_all([outcome(1, unknown, Written(20), unknown, Written(40))])
    assert told(sessions) == [(1, [unknown]), (2, [Written(20)]), (3, [unknown]), (4, [Written(40)])]
