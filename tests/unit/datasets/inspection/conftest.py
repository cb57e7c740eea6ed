"""Fixtures: random texts over a small alphabet, and a model with known behaviour."""

import numpy as np
import pytest

pytest.importorskip("scipy", reason="needs the extra: inspection")

LETTERS = "abcd "


def texts(count, *, seed=0, longest=20):
    """Return random texts of at least 5 symbols."""
    chance = np.random.default_rng(seed)
    return ["".join(chance.choice(list(LETTERS), chance.integers(5, longest))) for _ in range(count)]


class Letters:
    """A model of noise units, except that unit 0 responds to ``a``. It counts its inputs."""

    def __init__(self, units=6, strength=2.0, seed=1):
        self.units, self.strength, self.seed = units, strength, seed
        self.records = 0

    def __call__(self, block):
        self.records += len(block)
        found = []
        for text in block:
            # Noise that depends on the text alone, so that every inspection sees the same.
            chance = np.random.default_rng([self.seed, *text.encode()])
            rows = chance.normal(size=(len(text), self.units))
            rows[:, 0] += self.strength * (np.array(list(text)) == "a")
            found.append(rows)
        return found


@pytest.fixture
def letters():
    return Letters()
