"""Tests that `Store` and `AsyncStore` have the same method signatures."""

import inspect

import pytest

from replica.client import AsyncStore, Store

INTERNAL = {"key", "value", "watching", "loop", "suspend", "resume"}
"""Members that only the client's own components use."""

ASYNC_ONLY = {"submit"}
"""Notifies a waiter on the caller's event loop."""

METHODS = sorted(name for name in vars(AsyncStore) if not name.startswith("_") and name not in INTERNAL | ASYNC_ONLY)


def parameters(method):
    """Names, kinds and defaults."""
    if isinstance(method, property):
        return "a property"
    return [(each.name, each.kind, each.default) for each in inspect.signature(method).parameters.values()]


@pytest.mark.parametrize("name", METHODS)
def test_each_method_has_the_same_parameters_in_both_apis(name):
    assert parameters(getattr(Store, name)) == parameters(getattr(AsyncStore, name))
