"""The helpers that `test_pages` shares with other tests."""

import re


async def experiment(md):
    """Two runs of an experiment, a data set and two models."""
    await md.define_type("Dataset", properties={"rows": int})
    await md.define_type("Model", properties={"acc": float}, index=["acc"])
    await md.define_type("Train", kind="execution", properties={"lr": float})
    data = await md.put_artifact("Dataset", name="iris", properties={"rows": 150})
    runs, models = [], []
    for number, rate in enumerate((0.1, 0.01)):
        async with md.execution(
            "Train", inputs={"train": data}, context="exp7", name=f"run-{number}", properties={"lr": rate}
        ) as run:
            await run.log(0, {"loss": 1.0 / (1 + number)})
            made = run.output("Model", name=f"model-{number}", properties={"acc": 0.9 + number / 100})
        runs.append(run.execution)
        models.append(made.artifact)
    return data, runs, models


def names_in(page):
    """The names in a table, in order."""
    return re.findall(r'<th scope="row"><a href="[^"]*">(?:<span class="type">.*?</span> )?(.*?)</a>', page.text)
