"""Tests of the buffered histogram."""

from replica.node.telemetry.histogram import Histogram


def test_an_observation_counts_once_and_belongs_to_the_bound_that_it_equals():
    histogram = Histogram((1.0, 2.0))
    for values in ((2.0, 0.5), (), (1.0, 9.0)):
        for value in values:
            histogram.observe(value)
        histogram.fold()
    samples = histogram.family("seconds", "").samples
    assert [(each.labels.get("le", each.name), each.value) for each in samples] == [
        ("1.0", 2), ("2.0", 3), ("+Inf", 4), ("seconds_count", 4), ("seconds_sum", 12.5),
    ]  # fmt: skip
