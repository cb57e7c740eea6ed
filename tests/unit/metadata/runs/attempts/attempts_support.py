"""The helpers that `test_attempts` shares with other tests."""

import synod
from synod.metadata.maintenance.check import check


def pairs(points):
    return [(point.step, point.value) for point in points]


def log_steps(run, steps, value, name="loss"):
    for step in steps:
        run.log_metrics({name: value}, step=step)
    return run


def by_attempt(md, run, name="loss"):
    return [pairs(md.attempt_metrics(run, each.number).get(name, ())) for each in md.attempts(run)]


async def read_state(job, store):
    md = synod.AsyncMetadata(store, prefix=job.prefix)
    (run,) = await md.find("synod.run")
    assert not (await check(store, prefix=job.prefix)).faults
    history = [(each.state, await md.attempt_metrics(run, each.number)) for each in await md.attempts(run)]
    return {curve.metric: curve.points for curve in await md.curves([run])}, history
