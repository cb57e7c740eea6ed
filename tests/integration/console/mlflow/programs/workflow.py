"""An ordinary MLflow program, for releases 2 and 3. It checks what it reads back, and prints ids as JSON."""

import json
import math
import sys
from pathlib import Path

import matplotlib.pyplot as plt
import mlflow
import pandas as pd
from sklearn.datasets import load_iris
from sklearn.linear_model import LogisticRegression
from sklearn.model_selection import GridSearchCV

client = mlflow.MlflowClient()
iris = load_iris(as_frame=True)
mlflow.set_experiment("iris")
REQUIREMENTS = {"pip_requirements": ["scikit-learn"]}

mlflow.sklearn.autolog(max_tuning_runs=None)
with mlflow.start_run(run_name="search") as search:
    grid = GridSearchCV(LogisticRegression(max_iter=300), {"C": [0.1, 1.0, 10.0]}, cv=2).fit(iris.data, iris.target)
mlflow.sklearn.autolog(disable=True)
children = mlflow.search_runs(filter_string=f"tags.mlflow.parentRunId = '{search.info.run_id}'")
assert sorted(children["params.C"]) == ["0.1", "1.0", "10.0"], children
searched = client.get_run(search.info.run_id)
assert searched.data.metrics["best_cv_score"] == grid.best_score_
assert searched.inputs.dataset_inputs
assert {"cv_results.csv", "estimator.html"} <= {file.path for file in client.list_artifacts(search.info.run_id)}

with mlflow.start_run(run_name="final", tags={"team": "vision"}) as final:
    mlflow.log_params({"lr": "1e-5", "epochs": 3})
    mlflow.log_input(mlflow.data.from_pandas(iris.frame, name="iris", targets="target"), context="training")
    for step in range(3):
        mlflow.log_metrics({"loss": 1 / (step + 1), "broken": math.nan}, step=step)
    Path("report/deep").mkdir(parents=True)
    Path("report/deep/größe 1.txt").write_text("text")
    mlflow.log_artifacts("report", "report")
    mlflow.log_dict({"a": [1]}, "config.json")
    figure, axes = plt.subplots()
    axes.plot([1, 0.5, 0.3])
    mlflow.log_figure(figure, "plots/loss.png")
    for rows in ([1, 2], [3]):
        mlflow.log_table(pd.DataFrame({"x": rows}), "table.json")
    logged = mlflow.sklearn.log_model(grid.best_estimator_, "model", **REQUIREMENTS)
    with mlflow.start_run(run_name="fold", nested=True) as fold:
        mlflow.log_metric("loss", 2.0)

run_id = final.info.run_id
assert [point.value for point in client.get_metric_history(run_id, "loss")] == [1, 1 / 2, 1 / 3]
assert math.isnan(client.get_run(run_id).data.metrics["broken"])
assert mlflow.get_parent_run(fold.info.run_id).info.run_id == run_id
assert mlflow.artifacts.load_dict(f"runs:/{run_id}/config.json") == {"a": [1]}
assert mlflow.artifacts.load_image(f"runs:/{run_id}/plots/loss.png").size == (640, 480)
assert list(mlflow.load_table("table.json", [run_id])["x"]) == [1, 2, 3]
report = mlflow.artifacts.download_artifacts(run_id=run_id, artifact_path="report")
assert Path(report, "deep/größe 1.txt").read_text() == "text"

frame = mlflow.search_runs(filter_string="metrics.loss > 0", order_by=["metrics.loss DESC"])
assert list(frame["tags.mlflow.runName"]) == ["fold", "final"]
assert list(frame["status"]) == ["FINISHED", "FINISHED"]
assert frame["params.lr"].iloc[1] == "1e-5"

first = mlflow.register_model(logged.model_uri, "iris classifier")
second = mlflow.register_model(f"runs:/{run_id}/model", "iris classifier")
client.set_registered_model_alias("iris classifier", "champion", second.version)
client.transition_model_version_stage("iris classifier", first.version, "Staging")
for uri in ("models:/iris classifier@champion", "models:/iris classifier/Staging", f"runs:/{run_id}/model"):
    assert list(mlflow.pyfunc.load_model(uri).predict(iris.data)) == list(grid.predict(iris.data))

native = mlflow.search_runs(experiment_names=["native"], output_format="list")[0]
assert (native.data.params, native.data.metrics) == ({"lr": "0.1"}, {"loss": 0.5})
assert mlflow.artifacts.load_text(f"runs:/{native.info.run_id}/notes/a.txt") == "native text"
weights = Path(mlflow.artifacts.download_artifacts("models:/native@best"))
assert [file.read_bytes() for file in weights.rglob("weights.bin")] == [b"weights"]

json.dump({"run": run_id, "fold": fold.info.run_id}, sys.stdout)
