"""The helpers that `test_attempts` shares with other tests."""

from contextlib import suppress


async def train(run, steps, value):
    for step in steps:
        await run.log(step, {"loss": value / (1 + step), "epoch": 10 * step})


async def resumed_run(md):
    """Its first attempt fails after step 3, and the second repeats it from step 2 with another learning rate."""
    with suppress(RuntimeError):
        async with md.execution("synod.run", name="<i>net", params={"lr": 0.1, "width": 8}) as run:
            await train(run, range(4), 12)
            await run.log(3, {"overflow": 1.0})
            raise RuntimeError("diverged")
    async with md.resume(run.id, step=2) as again:
        again.log_params({"lr": 0.01})
        await train(again, range(2, 6), 6)
    return run.id
