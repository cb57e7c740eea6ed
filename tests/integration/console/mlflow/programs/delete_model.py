"""``delete_model.py fill|delete|describe``: print what the registry has of the model ``net``, as JSON."""

import json
import sys
from pathlib import Path

import mlflow
from mlflow.artifacts import download_artifacts

client = mlflow.MlflowClient()


def fill():
    client.update_registered_model("net", "a description")
    client.set_registered_model_tag("net", "team", "vision")
    with mlflow.start_run() as run:
        mlflow.log_text("uploaded", "model/weights")
        mlflow.log_text("flavors: {}", "model/MLmodel")
        logged = mlflow.initialize_logged_model("logged")
        Path("model/weights").write_text("logged")
        client.log_model_artifacts(logged.model_id, "model")
        mlflow.finalize_logged_model(logged.model_id, "READY")
    for source in (f"runs:/{run.info.run_id}/model", logged.model_uri):
        mlflow.register_model(source, "net", tags={"checked": "yes"})
    for version in "123":
        client.update_model_version("net", version, f"version {version}")
    client.set_registered_model_alias("net", "champion", "2")
    client.transition_model_version_stage("net", "3", "Production")


def describe_version(number):
    version = client.get_model_version("net", number)
    fields = ("description", "tags", "current_stage", "run_id", "creation_timestamp")
    weights = Path(download_artifacts(f"models:/net/{number}"), "weights").read_text()
    return {"weights": weights} | {field: getattr(version, field) for field in fields}


if sys.argv[1] == "fill":
    fill()
if sys.argv[1] == "delete":
    client.delete_registered_model("net")
models = [[model.name, model.description, model.tags, model.aliases] for model in client.search_registered_models()]
numbers = sorted(version.version for version in client.search_model_versions())
json.dump({"models": models, "versions": {number: describe_version(number) for number in numbers}}, sys.stdout)
