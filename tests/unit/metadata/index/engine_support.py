"""The helpers that `test_engine` shares with other tests."""

import asyncio


async def names(console, experiment, source=""):
    runs, _ = await console.search.search([experiment], source, order_by=["metrics.loss"])
    return [run.info.run_name for run in runs]


async def until(condition):
    while not condition():  # noqa: ASYNC110 - the background work has no event
        await asyncio.sleep(0.005)
