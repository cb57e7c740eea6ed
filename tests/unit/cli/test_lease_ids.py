"""A lease id that may be hexadecimal is refused, because it would name another lease."""

import click
import pytest

from synod.cli.lease_ids import LeaseId


@pytest.mark.parametrize(("text", "meant"), [("1f", 31), ("0000000000000010", 16)])
def test_an_id_of_etcdctl_is_refused_with_its_decimal_form(text, meant):
    with pytest.raises(click.BadParameter, match=f"pass {meant}"):
        LeaseId().convert(text, None, None)


@pytest.mark.parametrize("text", ["10", "0000000000000009", "1798970923338300"])
def test_a_decimal_id_is_accepted(text):
    assert LeaseId().convert(text, None, None) == int(text)
