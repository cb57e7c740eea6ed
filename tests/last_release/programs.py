"""Ordinary user programs, which run under the last release and under the current code.

``python -m tests.last_release.programs FILE`` runs each on a store of its own, in the current directory, and writes
what they return, warn about and store to FILE. They use only what the last release made public.
"""

import asyncio
import contextlib
import json
import logging.handlers
import os
import re
import sys
from pathlib import Path

import httpx
import msgspec
from click.testing import CliRunner

import synod
from replica.storage.recovery import open_storage
from synod.cli import main as cli
from synod.console import Settings, create_app
from tests.laws.frameworks import TRAINERS

PROGRAMS = {}
VARYING = {"command", "duration_s", "synod.traceback", "synod.logged"}
"""Properties and tags whose values differ between any two executions."""


def program(function):
    PROGRAMS[function.__name__] = function
    return function


@contextlib.contextmanager
def metadata(url=None):
    with synod.connect(url) as store:
        yield synod.Metadata(store)


def command(*arguments):
    """Return the exit status of a ``synod md`` command."""
    return CliRunner().invoke(cli, ["md", *map(str, arguments)], catch_exceptions=False).exit_code


def outcome(function, *arguments, **options):
    """Return a call's result, or the name of its error."""
    try:
        return function(*arguments, **options)
    except (synod.SynodError, synod.ContentError) as error:
        return type(error).__name__


def mlflow(method, path, **body):
    async def request():
        app = create_app(Settings(endpoints=os.environ["SYNOD_ENDPOINTS"], artifacts=os.environ["SYNOD_ARTIFACTS"]))
        client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost")
        async with app.router.lifespan_context(app), client:
            return (await client.request(method, f"/api/2.0/mlflow/{path}", json=body)).raise_for_status().json()

    return asyncio.run(request())


def train(name, steps, loss=1.0, *, model=None, fails=False, **options):
    """Log a curve, and with ``model``, the options of `log_model`, a checkpoint. Returns the run's id."""
    with contextlib.suppress(MemoryError), synod.start_run(name, ttl_s=3600, **options) as run:
        for step in steps:
            run.log_metrics({"loss": loss}, step=step)
        if model is not None:
            Path("weights").write_text(f"{name} at {steps[-1]}")
            run.log_model("weights", "net", **model)
        if fails:
            raise MemoryError
    return run.id


def served(ref):
    return outcome(lambda: synod.download(ref).read_text())


def table(*arguments, **options):
    frame = synod.runs(*arguments, **options)
    shown = frame.filter(regex=r"^(name|state|experiment|params\.|metrics\.)")
    return {"columns": list(frame), **{name: repr(column.tolist()) for name, column in shown.items()}}


@program
def first_training():
    with synod.start_run("baseline", experiment="mnist", params={"opt": {"lr": 0.1}, "hf_token": "x"}) as run:
        for loss in (3, 2.5, float("nan")):
            run.log_metrics({"loss": loss})
        run.set_tags({"team": "vision"})
        notes = run.log_artifact(b"notes", "notes.txt")
    return {"file": [notes.name, synod.download(run, "notes.txt").read_text()], "table": table("mnist")}


@program
def sweep():
    with synod.start_run("sweep", experiment="grid", key="sweep") as parent:
        for trial, lr in enumerate((0.1, 0.01, None)):
            train(f"trial-{trial}", range(2), trial, parent=parent, key=trial, params={"lr": lr}, fails=lr is None)
    with metadata() as md:
        ranking = [run.name for run in md.find("synod.run", "metrics.loss >= 0", order_by="-metrics.loss")]
    return {"all": table("grid"), "some": table(filter="params.lr < 0.05"), "ranking": ranking}


@program
def requeued_job():
    job = {"key": 7, "model": {"keep": 1}}
    first = train("resnet", range(6), step=0, params={"lr": 0.1}, fails=True, **job)
    second = train("resnet", range(4, 8), 0.5, step=4, params={"lr": 0.1}, **job)
    return [first == second, outcome(train, "resnet", range(8, 9), step=8, **job), served("net"), table()]


@program
def resume_by_id():
    first = train("resnet", range(4), params={"lr": 0.1}, fails=True)
    train(None, range(2, 5), 0.5, resume=first, step=2, params={"epochs": 2})
    with metadata() as md, md.resume(first, reopen=True) as run:
        run.log_metrics({"acc": 0.9})
    return table()


@program
def resume_with_media():
    for first in (0, 1):
        with synod.start_run("painter", key="painter", step=first, reopen=True) as run:
            for step in range(first, 3 - first):
                run.log({"sample": synod.Image(b"\x89PNG %d %d" % (first, step))}, step=step)
    return sorted(repr(path.read_bytes()) for path in synod.download(run, ".").rglob("*.png"))


@program
def two_trainings_with_one_key():
    train("resnet", range(3), key=7, step=0, params={"depth": 50}, fails=True)
    train("vit", range(2), 0.5, key=7, step=0, params={"patch": 16})


@program
def restart_without_a_step():
    for lr in (0.1, 0.01):
        train("resnet", range(2), lr, key=7, params={"lr": lr}, fails=True)


@program
def framework_checkpoints():
    for name, trainer in TRAINERS.items():
        checkpoint = {}
        for first, error in ((0, MemoryError()), (2, None)):
            training = trainer({"name": name}, {"lr": 0.1}, first, checkpoint)
            for step in range(first, first + 3):
                training.log_metrics({"loss": first}, step)
            training.finish(error)
            checkpoint = training.checkpoint


def train_offline_twice():
    for node, steps, aliases in (("first", range(4), "best"), ("second", range(2, 6), ())):
        os.environ["SYNOD_SPOOL"] = str(Path(node).resolve())
        options = {"key": 7, "step": steps[0], "model": {"aliases": aliases}, "fails": node == "first"}
        train("resnet", steps, steps[0], offline=True, **options)


@program
def offline_job():
    train_offline_twice()
    return [command("sync", "first", "second"), served("net@best"), served("net")]


@program
def offline_job_synced_backwards():
    train_offline_twice()
    return [command("sync", "second"), command("sync", "first"), served("net@best"), served("net")]


@program
def promotion_and_rollback():
    for name in ("old", "new"):
        train(name, range(1), model={"aliases": "staging", "properties": {"format": "text"}})
        synod.set_alias("net@production", "net@staging")
    before = served("net@production")
    synod.rollback("net@production")
    return [before, served("net@production"), len(synod.promotions("net@production")), served("net@missing")]


@program
def cleanup():
    kept, dropped = train("kept", range(2), model={"aliases": "best"}), train("dropped", range(2), model={})
    with metadata() as md:
        refusal = outcome(md.delete, kept)
        md.delete(dropped)
        md.gc(grace_s=0)
    return [refusal, served("net"), sorted(path.read_text() for path in Path("artifacts").rglob("weights"))]


@program
def restore_of_a_deleted_run():
    run = train("resnet", range(3), model={})
    command("backup", "backup")
    with metadata() as md:
        md.delete(run, cascade=True)
    return [command("restore", "backup", "--run", "resnet"), served("net@1")]


@program
def laptop_to_team():
    laptop, statuses = f"file:{Path('laptop').resolve()}", []
    for steps in (range(3), range(3, 6)):
        train("resnet", steps, key=7, step=steps[0], reopen=True, endpoints=laptop)
        statuses += [command("backup", "backup", "--endpoints", laptop), command("restore", "backup")]
        with metadata() as md:
            md.log_metrics(md.find("synod.run").items[0], {"acc": [(steps.stop, 0.9)]})
    return statuses


@program
def grid_through_mlflow():
    experiment = mlflow("POST", "experiments/create", name="grid")
    for depth, commit in (("5", "1234567"), ("None", "ab34f56")):
        run_id = mlflow("POST", "runs/create", run_name=depth, **experiment)["run"]["info"]["run_id"]
        params = [{"key": "max_depth", "value": depth}, {"key": "commit", "value": commit}]
        metrics = [{"key": "acc", "value": 0.5, "timestamp": 1, "step": 0}]
        mlflow("POST", "runs/log-batch", run_id=run_id, params=params, metrics=metrics)
    found = mlflow("POST", "runs/search", experiment_ids=[*experiment.values()], filter="params.max_depth = '5'")
    return {"found": [run["data"] for run in found["runs"]], "table": table("grid")}


@program
def data_set_and_lineage():
    with metadata() as md:
        for names in (["Ann"], ["Ann", "Zoë"]):
            data = md.publish(md.draft("dataset", "people", data={"name": names}))
        md.define_type("Train", kind="execution")
        md.define_type("Report", properties={"acc": float})
        with md.execution("Train", name="fit", inputs=[data]) as run:
            run.output("Report", name="report", properties={"acc": 0.9})
        return [data.version, md.open(data).to_pandas().to_dict("list")]


def describe_store(md):
    """Return what a store holds, by names instead of ids."""
    objects = sorted(md.find_all(), key=lambda each: (each.created, each.id))
    labels = {}
    for each in objects:
        label = f"{each.type} {mask_random(each.name or '')}"
        while label in labels.values():
            label += "'"
        labels[each.id] = label
    described = {labels[each.id]: describe_object(md, each, labels) for each in objects}
    aliases = {alias: labels[target] for alias, target in md.aliases().items()}
    return described | {"aliases": aliases, "status of the check": command("check")}


def describe_object(md, stored, labels):
    found = {name: getattr(stored, name, None) for name in ("state", "error", "version")}
    for name, values in (("properties", stored.properties), ("custom", stored.custom), ("tags", md.tags(stored))):
        found[name] = {key: "…" if key in VARYING else mask_random(repr(value)) for key, value in values.items()}
    if stored.kind == "execution":
        found["params"] = md.params(stored)
        found["curves"] = {
            curve.metric: repr([(point.step, point.value) for point in curve.points]) for curve in md.curves([stored])
        }
    if stored.type in {"synod.file", "synod.model"} and stored.state != "PURGED":
        found["digest"] = stored.digest
    edges = (msgspec.structs.astuple(edge) for edge in md.edges(stored))
    found["edges"] = repr(sorted([labels.get(part, str(part)) for part in edge[:3]] for edge in edges))
    return found


def mask_random(text):
    """Replace random identifiers and times."""
    return re.sub(r"[0-9a-f]{8,}", "…", text)


def run_program(function):
    directory = Path.cwd()
    os.environ["SYNOD_ENDPOINTS"] = f"file:{directory}/store?durability=none"
    for name in ("SYNOD_HOME", "SYNOD_SPOOL", "SYNOD_ARTIFACTS", "SYNOD_DATA_CACHE", "SYNOD_DATA_FOLDER"):
        os.environ[name] = str(directory / name.removeprefix("SYNOD_").lower())
    warnings = logging.handlers.BufferingHandler(capacity=1000)
    logging.getLogger("synod").handlers = [warnings]
    returned = function()
    # Their wording may change, and a slow machine looks like an outage.
    messages = [re.sub(r"--endpoints \S+", "", record.getMessage()) for record in warnings.buffer]
    count = sum(directory.name + "/store" not in message for message in messages)
    with metadata() as md:
        return {"returned": returned, "warnings": count, "stored": describe_store(md)}


if __name__ == "__main__":
    results = {"package": synod.__file__}
    os.environ["PATH"] = ""  # without git, runs record no commit
    # Nearly every call reopens the store, and would start a verifier process and read a large WAL.
    open_storage.__kwdefaults__.update(verify=False, log_wal_bytes=1 << 20)
    for name, function in PROGRAMS.items():
        Path(name).mkdir()
        with contextlib.chdir(name):
            results[name] = run_program(function)
    Path(sys.argv[1]).write_text(json.dumps(results))
