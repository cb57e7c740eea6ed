"""Tests of the responses to writes that are ordered per key."""

from unittest.mock import Mock

import pytest

from replica.kv.batches import decode_results
from replica.kv.operations import Failed, Failure, Written
from replica.kv.outcomes import Outcome
from replica.node.clients.per_key import PerKeySessions
from replica.node.config import Limits


@pytest.fixture
def sessions():
    sessions = PerKeySessions(Mock(), cluster="test", limits=Limits(), batch_max=512, metrics=Mock(), watches=Mock())
    for session in (7, 8):
        sessions.by_session[session] = sessions.attach()
    return sessions


def outcome(sequence, *results, session=7):
    return Outcome(session=session, sequence=sequence, count=len(results), answers=list(results))


def responses(sessions, session=7):
    answers = sessions.by_session[session].take().results
    return sorted((each.first_sequence, decode_results(each.results, each.count)) for each in answers)


def test_consecutive_puts_share_a_response_in_whatever_order_they_were_applied(sessions):
    sessions.writes.answer_all([outcome(2, Written(20)), outcome(5, Written(50)), outcome(1, Written(10))])
    assert responses(sessions) == [(1, [Written(10), Written(20)]), (5, [Written(50)])]


def test_responses_of_different_sessions_are_not_merged(sessions):
    sessions.writes.answer_all([outcome(1, Written(10)), outcome(2, Written(20), session=8)])
    assert responses(sessions) == [(1, [Written(10)])]
    assert responses(sessions, 8) == [(2, [Written(20)])]


def test_an_unknown_session_error_of_one_key_is_sent_separately(sessions):
    unknown = Failed(0, Failure.SESSION_UNKNOWN, "", 9)
    sessions.writes.answer_all([outcome(1, unknown, Written(20), unknown, Written(40))])
    assert responses(sessions) == [(1, [unknown]), (2, [Written(20)]), (3, [unknown]), (4, [Written(40)])]
