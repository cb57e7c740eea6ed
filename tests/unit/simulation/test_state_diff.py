"""Tests of the message that describes the first difference between two replica states."""

from replica.kv.operations import KeyValue
from replica.simulation.oracles.state_diff import first_difference


def item(key: bytes, value: bytes, revision: int) -> KeyValue:
    return KeyValue(key, value, 1, revision, 2)


def test_the_first_difference_is_the_earliest_by_revision():
    held = [item(b"a", b"1", 3), item(b"b", b"old", 5)]
    expected = [item(b"a", b"1", 3), item(b"b", b"new", 9), item(b"c", b"2", 7)]
    assert first_difference(held, expected) == (
        "from revision 5 on: key b'b' is b'old' (revision 5, version 2), not b'new' (revision 9, version 2); "
        "2 keys differ"
    )


def test_a_missing_or_extra_key_is_reported_as_absent():
    assert first_difference([], [item(b"a", b"1", 3)]).startswith("from revision 3 on: key b'a' is absent, not b'1'")
    assert first_difference([item(b"a", b"1", 3)], []).endswith("not absent")


def test_a_difference_outside_the_keys_is_reported_as_such():
    assert "not in any key" in first_difference([item(b"a", b"1", 3)], [item(b"a", b"1", 3)])
