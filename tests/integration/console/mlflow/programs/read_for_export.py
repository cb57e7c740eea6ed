"""Print what a server has, without the ids that an export changes."""

import hashlib
import json
import tempfile
from pathlib import Path

import mlflow

client = mlflow.MlflowClient()


def download(**source):
    path = Path(mlflow.artifacts.download_artifacts(**source, dst_path=tempfile.mkdtemp(dir=".")))
    files = {str(each.relative_to(path)): each for each in path.rglob("*")} or {path.name: path}
    return {
        name: hashlib.sha256(each.read_bytes()).hexdigest()
        for name, each in files.items()
        if each.is_file() and name != "registered_model_meta"  # the client adds that one
    }


def own(tags):
    return {key: value for key, value in tags.items() if not key.startswith(("synod.", "mlflow."))}


def points(metrics):
    return sorted((each.key, each.step, each.timestamp, repr(each.value), each.dataset_name or "") for each in metrics)


def describe_run(run):
    info, parent = run.info, runs.get(run.data.tags.get("mlflow.parentRunId"))
    models = [client.get_logged_model(each.model_id) for each in client.get_run(info.run_id).outputs.model_outputs]
    return {
        "info": [info.run_name, info.status, info.start_time, info.end_time, info.user_id],
        "parent": parent and parent.info.run_name,
        "params": run.data.params,
        "tags": own(run.data.tags),
        "curves": {key: points(client.get_metric_history(info.run_id, key)) for key in run.data.metrics},
        "inputs": [
            {"name": each.dataset.name, "synod.digest": each.dataset.digest} | {tag.key: tag.value for tag in each.tags}
            for each in run.inputs.dataset_inputs
        ],
        "files": download(artifact_uri=info.artifact_uri) if client.list_artifacts(info.run_id) else {},
        "models": [[each.name, str(each.status), each.params, points(each.metrics or ())] for each in models],
    }


def describe_model(model):
    versions = [each for each in client.search_model_versions() if each.name == model.name]
    return {
        "about": [model.description or "", own(model.tags)],
        "versions": sorted([each.version, each.current_stage, own(each.tags)] for each in versions),
        "aliases": {
            alias: [number, download(artifact_uri=f"models:/{model.name}@{alias}")]
            for alias, number in client.get_registered_model(model.name).aliases.items()
        },
    }


runs = {
    run.info.run_id: run for run in client.search_runs([each.experiment_id for each in client.search_experiments()])
}
seen = {
    "runs": sorted(map(describe_run, runs.values()), key=lambda run: run["info"]),
    "models": {each.name: describe_model(each) for each in client.search_registered_models()},
}
print(json.dumps(seen))  # noqa: T201
