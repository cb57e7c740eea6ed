"""Give two workspaces an experiment, a model and a prompt of the same names; or with `check`, read one of them back."""

import sys
from pathlib import Path

import mlflow
import pandas as pd


def fill(workspace):
    if workspace != "default":
        mlflow.create_workspace(workspace)
    mlflow.set_workspace(workspace)
    mlflow.set_experiment("churn")
    mlflow.set_experiment_tag("team", workspace)
    Path("weights").write_text(workspace)
    with mlflow.start_run(run_name=workspace) as run:
        mlflow.log_param("team", workspace)
        mlflow.log_metric("loss", len(workspace))
        mlflow.log_input(mlflow.data.from_pandas(pd.DataFrame({workspace: ["a"]})), "train")
        mlflow.log_artifact("weights", "model")
        logged = mlflow.create_external_model(name="net", params={"team": workspace})
        mlflow.log_metric("accuracy", 1, model_id=logged.model_id)
        with mlflow.start_span(workspace) as span:
            span.set_inputs(workspace)
        mlflow.flush_trace_async_logging()
        mlflow.log_feedback(trace_id=span.trace_id, name="good", value=True)
    client = mlflow.MlflowClient()
    client.create_registered_model("churn", tags={"team": workspace})
    client.create_model_version("churn", f"{run.info.artifact_uri}/model", run.info.run_id, tags={"team": workspace})
    client.set_registered_model_alias("churn", "champion", "1")
    mlflow.genai.register_prompt("ask", workspace)


def check(workspace):
    client, experiment = mlflow.MlflowClient(), mlflow.get_experiment_by_name("churn")
    (run,) = client.search_runs([each.experiment_id for each in client.search_experiments()])
    (trace,) = client.search_traces(locations=[experiment.experiment_id])
    (logged,) = client.search_logged_models([experiment.experiment_id])
    seen = [
        experiment.tags["team"],
        run.data.params["team"],
        trace.data.spans[0].name,
        logged.params["team"],
        client.get_registered_model("churn").tags["team"],
        client.get_model_version_by_alias("churn", "champion").tags["team"],
        mlflow.genai.load_prompt("prompts:/ask/1").template,
        Path(mlflow.artifacts.download_artifacts("models:/churn@champion", dst_path=workspace), "weights").read_text(),
        Path(client.download_artifacts(run.info.run_id, "model/weights", workspace)).read_text(),
    ]
    assert seen == [workspace] * len(seen), seen


if sys.argv[1:2] == ["check"]:
    check(sys.argv[2])
else:
    fill("acme")
    fill("default")
