"""Logs from several processes until the file ``stop`` exists, and checks that each acknowledged value is there once.

Arguments: the number of processes, and the id of a run that all of them share. MLflow's client does its own retries.
"""

import multiprocessing
import sys
from pathlib import Path

import mlflow
from mlflow.entities import Metric, Param, RunTag


def log(number, shared):
    client = mlflow.MlflowClient()
    own = client.create_run("0", run_name=f"client {number}").info.run_id
    steps = 0
    while not Path("stop").exists():
        client.log_metric(own, "single", steps + 0.5, step=steps)
        client.log_batch(shared, [Metric("shared", number, 1, steps)])
        points = [Metric("batch", value, 1, steps) for value in range(5)]
        client.log_batch(own, points, [Param(f"p{steps}", str(steps))], [RunTag("last", str(steps))])
        steps += 1
        with Path("progress").open("a") as progress:
            progress.write(".")
    client.set_terminated(own)
    return own, steps


def history(run_id, key):
    return sorted((point.step, point.value) for point in mlflow.MlflowClient().get_metric_history(run_id, key))


if __name__ == "__main__":
    count, shared = int(sys.argv[1]), sys.argv[2]
    with multiprocessing.get_context("fork").Pool(count) as pool:
        results = pool.starmap(log, [(number, shared) for number in range(count)], chunksize=1)
    for own, steps in results:
        run = mlflow.get_run(own)
        assert history(own, "single") == [(step, step + 0.5) for step in range(steps)]
        assert history(own, "batch") == [(step, value) for step in range(steps) for value in range(5)]
        assert run.data.params == {f"p{step}": str(step) for step in range(steps)}
        assert (run.data.tags["last"], run.info.status) == (str(steps - 1), "FINISHED")
    expected = [(step, number) for number, (_, steps) in enumerate(results) for step in range(steps)]
    assert history(shared, "shared") == sorted(expected)
    sys.stdout.write(f"{7 * len(expected)} points, each once\n")
