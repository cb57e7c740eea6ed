"""Everything that MLflow's client can read of a server, with the ids that the objects have in Synod."""

import re
import tempfile
from pathlib import Path

from tests.integration.metadata.mlflow.exporter.site import client_of

UID = "synod.export.uid"
ALL = 3  # ViewType.ALL
ID = re.compile(r"(?:m-)?[0-9a-f]{32}")


def read_answers(url, logged=None):
    """Of the copies of logged models, read only those of ``logged``. Each other must hold the files of a version."""
    return _Reader(client_of(url), logged).read()


def to_points(metrics):
    return sorted((each.step, each.timestamp, repr(each.value)) for each in metrics)


def unique(pairs):
    pairs = list(pairs)
    assert len(dict(pairs)) == len(pairs), f"something was copied twice: {[key for key, _ in pairs]}"
    return dict(pairs)


class _Reader:
    def __init__(self, client, logged):
        self._client = client
        self._experiments = {each.experiment_id: each for each in client.search_experiments(ALL)}
        self._runs = client.search_runs(list(self._experiments))
        self._logged = client.search_logged_models(list(self._experiments), max_results=1000)
        self._ids = {run.info.run_id: run.data.tags.get("synod.run_id", run.info.run_id) for run in self._runs}
        for model in self._logged:
            original = re.match(r"mlflow:(m-\w+)-", model.tags.get(UID, f"mlflow:{model.model_id}-"))
            if original and (logged is None or original[1] in logged):
                self._ids[model.model_id] = original[1]
            else:
                assert "mlflow.modelVersions" in model.tags, model

    def read(self):
        client = self._client
        versions = [client.get_model_version(each.name, each.version) for each in client.search_model_versions()]
        return {
            "experiments": {
                each.name: {"tags": each.tags}
                for each in self._experiments.values()
                if each.lifecycle_stage == "active"
            },
            "runs": unique((self._id(each.info.run_id), self._run(each)) for each in self._runs),
            "logged": unique(
                (self._id(each.model_id), self._logged_model(each)) for each in self._logged if self._id(each.model_id)
            ),
            "models": {
                model.name: {
                    "description": model.description or "",
                    "tags": model.tags,
                    "aliases": client.get_registered_model(model.name).aliases,
                    "latest": {each.current_stage: each.version for each in model.latest_versions},
                    "versions": {each.version: self._version(each) for each in versions if each.name == model.name},
                }
                for model in client.search_registered_models()
            },
        }

    def _id(self, identity):
        """An id that this server does not list leads nowhere, whatever its digits."""
        return self._ids.get(identity)

    def _run(self, listed):
        run = self._client.get_run(listed.info.run_id)
        info, tags = run.info, dict(run.data.tags)
        return {
            "experiment": self._experiments[info.experiment_id].name,
            "info": [info.run_name, info.status, info.start_time, info.end_time],
            "user": info.user_id,
            "parent": self._id(tags.pop("mlflow.parentRunId", None)),
            "params": run.data.params,
            "tags": tags,
            "metrics": {key: repr(value) for key, value in run.data.metrics.items()},
            "curves": {key: to_points(self._client.get_metric_history(info.run_id, key)) for key in run.data.metrics},
            "datasets": {
                f"{each.dataset.name} {each.dataset.digest}": [dict(each.dataset), {t.key: t.value for t in each.tags}]
                for each in run.inputs.dataset_inputs
            },
            "inputs": sorted(filter(None, (self._id(each.model_id) for each in run.inputs.model_inputs))),
            "outputs": {
                self._id(each.model_id): each.step for each in run.outputs.model_outputs if self._id(each.model_id)
            },
            "files": self._files(info.artifact_uri),
        }

    def _logged_model(self, model):
        points = [each for each in self._client.get_logged_model(model.model_id).metrics or () if self._id(each.run_id)]
        return {
            "experiment": self._experiments[model.experiment_id].name,
            "info": [model.name, str(model.status), model.model_type or ""],
            "run": self._id(model.source_run_id),
            "params": model.params,
            "tags": model.tags,
            "points": sorted(
                (
                    each.key,
                    *to_points([each]),
                    self._id(each.run_id),
                    each.dataset_name or "",
                    each.dataset_digest or "",
                )
                for each in points
            ),
            "files": self._files(model.artifact_location),
        }

    def _version(self, version):
        uri = self._client.get_model_version_download_uri(version.name, version.version)
        return {
            "info": [version.current_stage, version.status, version.description or "", sorted(version.aliases)],
            "run": self._id(version.run_id),
            "tags": version.tags,
            "files": uri if uri.startswith("s3:") else self._files(uri),  # no test contacts that bucket
        }

    def _files(self, uri):
        import mlflow

        assert uri.startswith(("mlflow-artifacts:/", "runs:/", "models:/")), uri
        if uri.endswith("/artifacts") and not mlflow.artifacts.list_artifacts(uri):
            return {}
        with tempfile.TemporaryDirectory() as scratch:
            top = Path(mlflow.artifacts.download_artifacts(uri, dst_path=scratch))
            paths = {str(each.relative_to(top)): each for each in top.rglob("*")} or {top.name: top}
            contents = {name: path.read_text("latin-1") for name, path in paths.items() if path.is_file()}
        return {name: ID.sub(lambda found: str(self._id(found[0])), text) for name, text in contents.items()}
