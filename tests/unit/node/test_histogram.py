"""Histograms that count their observations in later."""

from replica.node.telemetry.histogram import Histogram


def test_an_observation_counts_once_and_belongs_to_the_bound_that_it_equals():
    distribution = Histogram((1.0, 2.0))
    for values in ((2.0, 0.5), (), (1.0, 9.0)):
        for value in values:
            distribution.observe(value)
        distribution.fold()
    samples = distribution.family("seconds", "").samples
    assert [(each.labels.get("le", each.name), each.value) for each in samples] == [
        ("1.0", 2), ("2.0", 3), ("+Inf", 4), ("seconds_count", 4), ("seconds_sum", 12.5),
    ]  # fmt: skip
