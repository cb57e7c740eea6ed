"""Marks for the variants of a parametrized test."""

import pytest


def slow(*values):
    """Return a parameter set that `make test` leaves to `make test-all`."""
    return pytest.param(*values, marks=pytest.mark.slow)
