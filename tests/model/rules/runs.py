"""Rules that change a run from outside its process, whichever API created it."""

from tests.model.records import CANCELED, COMPLETE, FAILED, RUNNING, set_tag
from tests.model.rules.declaration import (
    EXPERIMENT,
    EXPERIMENT_NAME,
    METRIC,
    PARAM,
    RUN,
    RUN_NAME,
    STEP,
    TAG,
    TAG_VALUE,
    Pick,
    one_of,
    rule,
)
from tests.model.world import accepted_if

STATES = {"FINISHED": COMPLETE, "FAILED": FAILED, "KILLED": CANCELED, "RUNNING": RUNNING}
NATIVE_TAGS = ("Metadata.tag", "md tag", "form tag")
NATIVE_TAG_REMOVALS = ("Metadata.tag", "md tag", "form remove-tag")


def is_mlflow(via):
    return via.split()[0].isupper()


def tag_natively(world, via, target, name, value):
    """Set or remove a tag of any object through one of `NATIVE_TAGS` or `NATIVE_TAG_REMOVALS`."""
    if via == "Metadata.tag":
        world.md.tag(target.id, {name: value})
    elif via == "md tag":
        world.cli("tag", target.id, *(["--remove", name] if value is None else [f"{name}={value}"]))
    else:
        world.form(target.id, via.split()[1], name=name, value=value or "")


def artifact_uri(world, run):
    return world.mlflow("GET runs/get", run_id=run.mlflow_id)["run"]["info"]["artifact_uri"]


@rule("POST runs/create", experiment=EXPERIMENT, name=RUN_NAME)
def create_run(world, *, experiment, name):
    with accepted_if(not experiment.deleted):
        created = world.mlflow("POST runs/create", experiment_id=str(experiment.id), run_name=name, start_time=1)
        world.model.add_run(name, experiment.name, mlflow_id=created["run"]["info"]["run_id"])


@rule("POST runs/update", run=RUN, status=one_of(*STATES))
def set_status(world, *, run, status):
    deferred = run.leased and status in {"FINISHED", "RUNNING"}
    with accepted_if(not run.deleted):
        world.mlflow("POST runs/update", run_id=run.mlflow_id, status=status)
        if not deferred:
            run.end(STATES[status])


@rule("Metadata.cancel", "md cancel", run=RUN)
def cancel(world, *, via, run):
    with accepted_if(run.unfinished):
        world.md.cancel(run.id) if via == "Metadata.cancel" else world.cli("cancel", run.id)
        run.end(CANCELED)


@rule("POST runs/update", "POST runs/set-tag", "form runs/rename", run=RUN, name=RUN_NAME)
def rename_run(world, *, via, run, name):
    with accepted_if(not (is_mlflow(via) and run.deleted)):
        if via == "POST runs/update":
            world.mlflow(via, run_id=run.mlflow_id, run_name=name)
        elif via == "POST runs/set-tag":
            world.mlflow(via, run_id=run.mlflow_id, key="mlflow.runName", value=name)
        else:
            world.form([run.id], "rename", **{f"name-{run.id}": name})
        run.name = name


@rule("form runs/move", run=RUN, name=EXPERIMENT_NAME)
def move_run(world, *, run, name):
    experiment = world.model.ensure_experiment(name)
    with accepted_if(not experiment.deleted):
        world.form([run.id], "move", experiment=name, children="0")
        run.experiment = experiment


@rule("POST runs/delete", "form runs/delete", weight=2, run=RUN)
def soft_delete_run(world, *, via, run):
    world.mlflow(via, run_id=run.mlflow_id) if is_mlflow(via) else world.form([run.id], "delete")
    run.deleted = True


@rule("POST runs/restore", "form runs/restore", run=Pick(lambda model: [run for run in model.runs if run.deleted]))
def restore_run(world, *, via, run):
    world.mlflow(via, run_id=run.mlflow_id) if is_mlflow(via) else world.form([run.id], "restore")
    run.deleted = False


@rule("Metadata.log_metrics", "POST runs/log-metric", "POST runs/log-batch", run=RUN, name=METRIC, step=STEP)
def log_point(world, *, via, run, name, step):
    value = world.model.tick()
    point = {"key": name, "value": value, "timestamp": value, "step": step}
    with accepted_if(not (is_mlflow(via) and run.deleted)):
        if via == "Metadata.log_metrics":
            world.md.log_metrics(run.id, {name: [(step, float(value))]})
        else:
            for _ in range(2):  # MLflow's client repeats a request whose response was lost
                world.mlflow(via, run_id=run.mlflow_id, **({"metrics": [point]} if "batch" in via else point))
        run.points.append((name, step, float(value)))


@rule("Metadata.log_params", "POST runs/log-parameter", run=RUN, param=PARAM)
def log_param(world, *, via, run, param):
    name, text = param[0], str(param[1])
    with accepted_if(not is_mlflow(via) or (not run.deleted and run.params.get(name, text) == text)):
        if is_mlflow(via):
            world.mlflow(via, run_id=run.mlflow_id, key=name, value=text)
        else:
            world.md.log_params(run.id, dict([param]))
        run.params[name] = text


@rule(*NATIVE_TAGS, "POST runs/set-tag", "form note", run=RUN, name=TAG, value=TAG_VALUE)
def tag_run(world, *, via, run, name, value):
    with accepted_if(not (is_mlflow(via) and run.deleted)):
        if is_mlflow(via):
            world.mlflow(via, run_id=run.mlflow_id, key=name, value=value)
        elif via == "form note":
            world.form(run.id, name := "note", text=value)
        else:
            tag_natively(world, via, run, name, value)
        set_tag(run, name, value)


@rule(*NATIVE_TAG_REMOVALS, "POST runs/delete-tag", run=Pick(lambda model: [r for r in model.runs if r.tags]), name=TAG)
def untag_run(world, *, via, run, name):
    with accepted_if(not is_mlflow(via) or (name in run.tags and not run.deleted)):
        world.mlflow(via, run_id=run.mlflow_id, key=name) if is_mlflow(via) else tag_natively(
            world, via, run, name, None
        )
        set_tag(run, name, None)
