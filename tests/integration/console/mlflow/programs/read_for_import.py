"""Print as JSON everything that MLflow's client can read from a tracking server, with the content of the files."""

import hashlib
import json
import sys
import tempfile
from pathlib import Path

import mlflow
from mlflow.entities import ViewType

client = mlflow.MlflowClient()


def fields(entity, names):
    return {name: getattr(entity, name) for name in names.split()}


def files(uri):
    with tempfile.TemporaryDirectory() as directory:
        root = Path(mlflow.artifacts.download_artifacts(uri, dst_path=directory))
        paths = [each for each in root.rglob("*") if each.is_file() and each.name != "registered_model_meta"]
        return {str(each.relative_to(root)): hashlib.sha256(each.read_bytes()).hexdigest() for each in paths}


def points(metrics, more=""):
    return sorted(repr(fields(each, f"key step timestamp value {more}")) for each in metrics)


def read_run(run):
    run_id = run.info.run_id
    found = fields(run.info, "experiment_id run_name user_id status start_time end_time artifact_uri lifecycle_stage")
    return found | {
        "params": run.data.params,
        "tags": run.data.tags,
        "metrics": {key: repr(value) for key, value in run.data.metrics.items()},
        "history": {key: points(client.get_metric_history(run_id, key)) for key in run.data.metrics},
        "datasets": [[dict(each.dataset), {t.key: t.value for t in each.tags}] for each in run.inputs.dataset_inputs],
        "outputs": sorted(
            [each.model_id, each.step] for each in getattr(getattr(run, "outputs", 0), "model_outputs", [])
        ),
        "files": files(run.info.artifact_uri) if client.list_artifacts(run_id) else {},
    }


def read_version(name, number):
    version = client.get_model_version(name, number)
    found = fields(version, "creation_timestamp last_updated_timestamp current_stage description run_id source tags")
    uri = f"models:/{name}/{number}"
    return found | {
        "aliases": list(version.aliases),
        "files": files(uri),
        "prediction": mlflow.pyfunc.load_model(uri).predict(["x"]),
    }


experiments = client.search_experiments(ViewType.ALL)
ids = [each.experiment_id for each in experiments]
logged = client.search_logged_models(ids) if hasattr(client, "search_logged_models") else []
everything = {
    "experiments": {
        each.experiment_id: fields(each, "name artifact_location lifecycle_stage creation_time last_update_time tags")
        for each in experiments
    },
    "runs": {
        each.info.run_id: read_run(client.get_run(each.info.run_id))
        for each in client.search_runs(ids, run_view_type=ViewType.ALL)
    },
    "logged_models": {
        each.model_id: fields(each, "experiment_id name artifact_location creation_timestamp last_updated_timestamp")
        | fields(each, "source_run_id status model_type params tags")
        | {"metrics": points(each.metrics or [], "run_id dataset_name dataset_digest")}
        for each in logged
    },
    "models": {
        each.name: fields(each, "creation_timestamp last_updated_timestamp description tags aliases")
        | {
            "latest": sorted(version.version for version in each.latest_versions),
            "versions": {
                version.version: read_version(each.name, version.version)
                for version in client.search_model_versions(f"name = '{each.name}'")
            },
        }
        for each in client.search_registered_models()
    },
}
Path(sys.argv[1]).write_text(json.dumps(everything))
