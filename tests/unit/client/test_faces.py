"""The two faces of the store take the same, so that whoever knows one knows the other."""

import inspect

import pytest

from replica.client import AsyncStore, Store

ELSEWHERE = {"key", "value", "watching", "loop", "suspend", "resume"}
"""What the parts of a store ask of it; no program does."""

ON_THE_LOOP = {"submit"}
"""It tells a waiter on the caller's event loop."""

METHODS = sorted(name for name in vars(AsyncStore) if not name.startswith("_") and name not in ELSEWHERE | ON_THE_LOOP)


def taken(method):
    """Names, kinds and defaults."""
    return [(each.name, each.kind, each.default) for each in inspect.signature(method).parameters.values()]


@pytest.mark.parametrize("name", METHODS)
def test_each_method_takes_the_same_with_and_without_an_event_loop(name):
    assert taken(getattr(Store, name)) == taken(getattr(AsyncStore, name))
