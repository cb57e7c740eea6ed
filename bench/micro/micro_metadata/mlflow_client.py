"""The client of the ``mlflow`` benchmark. It runs in MLflow's environment, and imports nothing from this project.

Each line of its input is a request in JSON, which it answers with the times of the calls.
"""

from __future__ import annotations

import importlib
import itertools
import json
import sys
import time
from typing import Any

BATCH_METRICS = 10
BATCH_STEPS = 100


def main() -> None:
    mlflow = importlib.import_module("mlflow")
    runs: dict[str, tuple[Any, str]] = {}
    steps = itertools.count(step=BATCH_STEPS)
    for line in sys.stdin:
        request = json.loads(line)
        if request["url"] not in runs:
            client = mlflow.MlflowClient(request["url"])
            runs[request["url"]] = (
                client,
                client.create_run(client.create_experiment(f"logging-{len(runs)}")).info.run_id,
            )
        client, run_id = runs[request["url"]]
        times_s, cpu_s, names = [], 0.0, []
        for step in itertools.islice(steps, request["calls"]):
            now_ms = time.time_ns() // 1_000_000
            batch = [
                mlflow.entities.Metric(f"m{metric}", 1 / (step + each + 1), now_ms, step + each)
                for each in range(BATCH_STEPS if request["call"] == "log_batch" else 0)
                for metric in range(BATCH_METRICS)
            ]
            began, began_cpu = time.perf_counter(), time.process_time()
            if request["call"] == "log_metric":
                client.log_metric(run_id, "loss", 1 / (step + 1), step=step)
            elif request["call"] == "log_batch":
                client.log_batch(run_id, batch)
            elif request["call"] == "frame":
                mlflow.set_tracking_uri(request["url"])
                names = list(mlflow.search_runs(["0"])["tags.mlflow.runName"])
            else:
                names = [each.info.run_name for each in client.search_runs(["0"], **request["arguments"])]
            times_s.append(time.perf_counter() - began)
            cpu_s += time.process_time() - began_cpu
        sys.stdout.write(json.dumps({"times_s": times_s, "cpu_s": cpu_s, "names": names}) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
