"""Rules for the files of runs: uploads through MLflow's proxy, and versions that are registered from either API's."""

import hashlib

from tests.model import attempts
from tests.model.records import COMPLETE, PURGED, File, RegisteredModel
from tests.model.rules import trainings
from tests.model.rules.declaration import FILE_NAME, FLAG, MODEL_NAME, RUN, Pick, one_of, rule
from tests.model.rules.registry import create_version
from tests.model.rules.runs import artifact_uri
from tests.model.rules.trainings import OWNER
from tests.model.world import accepted_if

RANKS = one_of(1, 1, 3)
SOURCE = Pick(lambda model: [each.source for each in model.versions if each.source and each.source[0] in model.runs])
SPARED = Pick(
    lambda model: [
        each
        for each in model.versions
        if each.source and each.state != PURGED and each.source[0].key and each.source[0] not in model.runs
    ]
)


def _upload(world, via, run, name, ranks=1):
    """Upload a file from several ranks at once. Any may be the last, and the run must have the digest of that one."""
    contents = [world.model.new_content() for _ in range(ranks)]
    if via == "POST upload-artifact":
        world.console.upload(run.mlflow_id, name, contents[-1])
    else:
        world.console.upload_at_once(f"{artifact_uri(world, run)}/{name}", contents)
    by_digest = {f"sha256:{hashlib.sha256(content).hexdigest()}": content for content in contents}
    world.model.add_upload(run, name, by_digest[world.md.target.files(run.id)[name].digest])


@rule("PUT artifacts/{path}", "POST upload-artifact", weight=2, run=RUN, name=FILE_NAME, ranks=RANKS)
def upload_file(world, *, via, run, name, ranks):
    _upload(world, via, run, name, ranks)


@rule("PUT artifacts/{path}", "POST upload-artifact", source=SOURCE, ranks=RANKS)
def upload_into_source(world, *, via, source, ranks):
    model, run, name = world.model, source[0], f"{source[1]}/weights"
    with accepted_if(not (model.protects_versions and model.versions_from(run, name))):
        _upload(world, via, run, name, ranks)


@rule("Metadata.freeze_versions", "md freeze", enabled=FLAG)
def protect_versions(world, *, via, enabled):
    if via.startswith("md "):
        world.cli(via.removeprefix("md "), "on" if enabled else "off")
    else:
        getattr(world.md, via.removeprefix("Metadata."))(enabled)
    world.model.protects_versions = enabled


@rule("DELETE artifacts/{path}", run=Pick(lambda model: [run for run in model.runs if run.files]))
def delete_file(world, *, run):
    """Delete all copies of a file. As in MLflow, deleting the source of a version may delete its bytes."""
    name = run.files[0].name
    if name.startswith("model-"):
        return False
    world.console.artifact("DELETE", f"{artifact_uri(world, run)}/{name}")
    run.files = [file for file in run.files if file.name != name]
    return True


@rule("POST model-versions/create", weight=2, name=MODEL_NAME, run=RUN, by_run=FLAG)
def register_upload(world, *, name, run, by_run):
    """Upload a model into a run's artifacts, and register it, as clients before MLflow 3 do."""
    if (registered := _ensure_model(world, name)).is_prompt:
        return False
    directory = f"model-{len(run.versions)}"
    _upload(world, "PUT artifacts/{path}", run, f"{directory}/weights")
    _register(world, registered, run, directory, by_run=by_run)
    return True


@rule(
    "POST model-versions/create",
    weight=2, name=MODEL_NAME, attempt=OWNER, logged=one_of("directory", "file", "beside an upload"), by_run=FLAG,
)  # fmt: skip
def register_logged_file(world, *, name, attempt, logged, by_run):
    """Log a model's files natively, and register them through MLflow's API."""
    if (registered := _ensure_model(world, name)).is_prompt:
        return False
    model, run, handle = world.model, attempt.run, world.handles[attempt]
    directory, content = f"model-{len(run.versions)}", model.new_content()
    if logged == "directory":
        handle.log_artifact(world.new_file(content).parent, directory)
    else:
        handle.log_artifact(content, f"{directory}/weights")
    handle.flush()
    attempts.flush(model, attempt)
    file_name = directory if logged == "directory" else f"{directory}/weights"
    run.files.append(File(file_name, content, model.next_order(run), is_directory=logged == "directory"))
    if logged == "beside an upload":
        _upload(world, "PUT artifacts/{path}", run, f"{directory}/MLmodel")
    _register(world, registered, run, directory, by_run=by_run)
    return True


@rule("synod.start_run", weight=2, version=SPARED)
def reuse_key(world, *, version):
    """Start the job of a deleted run again, and upload to the path from which a version of that run was registered."""
    (experiment, key), directory = version.source[0].key, version.source[1]
    job = {"host": "host-a", "name": "baseline", "experiment": experiment, "key": key, "step": None, "reopen": True}
    trainings.train.function(world, work=[], end=COMPLETE, **job)
    world.learn_ids()
    for run in world.model.runs:
        if run.key == (experiment, key) and not world.model.versions_from(run, f"{directory}/weights"):
            _upload(world, "PUT artifacts/{path}", run, f"{directory}/weights")


def _ensure_model(world, name):
    if name not in world.model.models:
        world.mlflow("POST registered-models/create", name=name)
        world.model.models[name] = RegisteredModel(name)
    return world.model.models[name]


def _register(world, registered, run, directory, *, by_run):
    source = f"runs:/{run.mlflow_id}/{directory}" if by_run else f"{artifact_uri(world, run)}/{directory}"
    content = run.last_files()[f"{directory}/weights"].content
    create_version(
        world, registered, content, run, {"source": source, "run_id": run.mlflow_id}, source=(run, directory)
    )
