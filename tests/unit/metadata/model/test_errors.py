"""Metadata errors keep the contract of the client's errors."""

import pickle

import pytest

from replica.client.errors import SynodError
from synod.metadata.model import errors

KINDS = [kind for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, SynodError)]


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.__name__)
def test_an_error_can_be_pickled_and_says_whether_anything_changed(kind):
    error = pickle.loads(pickle.dumps(kind("something happened")))
    assert error.reason == "something happened"
    assert ("may have taken effect" in str(error)) == error.may_have_taken_effect


def test_an_errors_attributes_survive_pickling():
    error = pickle.loads(pickle.dumps(errors.FilterError("a word is missing", "a = ", 4)))
    assert (error.source, error.position) == ("a = ", 4)
    assert "at position 4" in str(error)
    assert pickle.loads(pickle.dumps(errors.AliasMoved("elsewhere", 7))).current == 7
