"""Each reported bug does harm in its schedule, and the same schedule does none without it."""

import pytest

from tests.simulation.reported import BUGS

HARM = r"^(replica \d delivers .* was delivered|stale read: |agreement: |one order: )"
"""What the clients would see, as opposed to a protocol's own assertion."""


@pytest.mark.parametrize("name", BUGS)
def test_the_schedule_does_harm_with_the_bug(name: str) -> None:
    with pytest.raises(AssertionError, match=HARM):
        BUGS[name].play(BUGS[name].spec)


@pytest.mark.parametrize("name", BUGS)
def test_the_schedule_does_no_harm_without_the_bug(name: str) -> None:
    BUGS[name].play(BUGS[name].sound)
