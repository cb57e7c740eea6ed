"""The helpers that `test_related_runs` shares with other tests."""


def shown(md, run):
    return {curve.metric: [point.value for point in curve.points] for curve in md.curves([run], shared=True)}
