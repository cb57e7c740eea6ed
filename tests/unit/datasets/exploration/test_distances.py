"""Rare categories show drift, and chance alone does not."""

import numpy as np
import pytest

from synod.datasets.exploration.distances import total_variation

LEVEL = 0.01


@pytest.mark.parametrize(
    ("before", "after", "least", "most"),
    [
        ([6] * 50 + [0] * 50, [0] * 50 + [6] * 50, 0.99, 1),
        ([2] * 150 + [0] * 150, [0] * 150 + [2] * 150, 0.99, 1),
        ([9] * 50 + [0] * 50, [0] * 50 + [2] * 50, 0.9, 1),
        ([3] * 100 + [0] * 50, [0] * 50 + [3] * 100, 0.35, 0.5),  # half are replaced
        ([8] * 50 + [1] * 50, [1] * 50 + [8] * 50, 0.6, 0.78),  # none is, but the true distance is 7/9
        ([300] + [6] * 50 + [0] * 50, [300] + [0] * 50 + [6] * 50, 0.49, 0.5),
    ],
)
def test_small_categories_that_replace_each_other_are_drift(before, after, least, most):
    found = total_variation(np.array(before), np.array(after), LEVEL)
    assert found.noise < least <= round(found.value, 6) <= most


def test_values_that_never_repeat_are_no_drift():
    assert total_variation(np.array([1] * 99 + [0] * 99), np.array([0] * 99 + [1] * 99), LEVEL).value == 0


@pytest.mark.parametrize(("categories", "sizes"), [(50, (150, 150)), (400, (300, 300)), (300, (900, 40)), (5, (8, 8))])
@pytest.mark.parametrize("skew", [0, 1])
def test_two_samples_of_one_distribution_rarely_exceed_the_noise(categories, sizes, skew):
    random, weights = np.random.default_rng(0), np.arange(1.0, categories + 1) ** -skew
    found = [total_variation(*random.multinomial(sizes, weights / weights.sum()), LEVEL) for _ in range(100)]
    assert sum(each.value > each.noise for each in found) <= 1


def test_rare_categories_do_not_inflate_a_small_drift():
    random, weights = np.random.default_rng(0), np.full(20_000, 1 / 20_000)
    moved = np.concatenate([weights[:2000] * 0, weights[2000:], weights[:2000]])
    found = total_variation(
        random.multinomial(50_000, [*weights, *[0] * 2000]), random.multinomial(50_000, moved), LEVEL
    )
    assert found.noise < found.value < 0.11
