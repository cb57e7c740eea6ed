"""The tasks of the metadata store, beside ``mlflow server`` with one worker on PostgreSQL."""

from __future__ import annotations

import asyncio
import filecmp
import json
import re
import secrets
import socket
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from bench.micro.everyday.bucket import listing_server
from bench.micro.everyday.programs import library, mlflow_client, s3_root, study
from bench.micro.everyday.report import SYNOD
from bench.micro.everyday.site import Facts, Site
from bench.micro.everyday.task import Call, Command, Group, Task, on_both
from bench.micro.micro_metadata.console_server import console_server
from bench.micro.micro_metadata.databases import postgresql, servers
from bench.micro.micro_metadata.mlflow_server import Server, mlflow_server
from bench.micro.micro_metadata.paced_calls import call_api, request
from bench.micro.micro_metadata.stored_runs import fill_postgresql, fill_synod, small_runs
from replica.client import connect_async
from synod.console.pages.models import PER_PAGE
from synod.metadata import AsyncMetadata
from synod.metadata.api.fluent import get_run
from synod.metadata.model import now_ms

RUNS: Final = 5000
VERSIONS: Final = 1000
POINTS: Final = 100_000
BATCH_POINTS: Final = 1000
PAGE_RUNS: Final = 100
VERSIONS_OF_RUN: Final = 10
STEPS_OF_VERSION: Final = 100
ALIAS_MOVES: Final = 100

# -------------------------------------------------------------------------------------------------------------- servers


def start_console(site: Site) -> None:
    """Start a cluster and a console. Its index is not warmed up, so that the first search pays for it."""
    site.start_cluster()
    root, key = site.directory / "artifacts", site.directory / "webhook.key"
    key.touch(0o600)
    key.write_text(secrets.token_hex(32))
    site.environment["SYNOD_ARTIFACTS"] = str(root)
    options = ["--artifacts", str(root), "--webhook-host", _reserve_receiver(site), "--webhook-key-file", str(key)]
    running = console_server(site.facts["endpoints"], site.directory, "--no-warm-up", *options)
    _add_server(site, site.stack.enter_context(running))


def start_mlflow(site: Site) -> None:
    """Start PostgreSQL and MLflow's server."""
    database = site.stack.enter_context(postgresql(site.directory / "postgresql", 32))
    site.servers.append(next(iter(servers(site.directory / "postgresql").values())))
    site.facts |= {"database": database, "database_uri": f"postgresql+psycopg:///?{database.replace(' ', '&')}"}
    _reserve_receiver(site)
    variables = {"MLFLOW_WEBHOOK_ALLOWED_SCHEMES": "http", "MLFLOW_WEBHOOK_ALLOW_PRIVATE_IPS": "true"}
    running = mlflow_server(site.mlflow, site.facts["database_uri"], site.directory, variables=variables)
    _add_server(site, site.stack.enter_context(running))


def _reserve_receiver(site: Site) -> str:
    """Hold a port for the webhooks' URLs. No task causes their event, so nothing is sent to it."""
    receiver = site.stack.enter_context(socket.socket())
    receiver.bind(("127.0.0.1", 0))
    site.facts["receiver"] = url = f"http://127.0.0.1:{receiver.getsockname()[1]}"
    return url


def _add_server(site: Site, server: Server) -> None:
    site.servers.append(server.pid)
    site.facts["url"] = site.environment["MLFLOW_TRACKING_URI"] = server.url
    site.environment["MLFLOW_ENABLE_ASYNC_TRACE_LOGGING"] = "false"  # or a call would end before its work
    site.environment["AWS_EC2_METADATA_DISABLED"] = "true"


def _api(site: Site, route: str, **fields: Any) -> Any:
    return call_api(site.facts["url"], route, fields)


# --------------------------------------------------------------------------------------------------------------- inputs


def stored_runs(site: Site, size: int) -> Facts:
    """Store an experiment of finished runs."""
    experiment_id = _api(site, "experiments/create", name="sweep")["experiment_id"]
    runs = list(small_runs(size, seed=site.seed, experiment_id=experiment_id))
    if site.system == SYNOD:
        asyncio.run(fill_synod(site.facts["endpoints"], iter(runs)))
    else:
        fill_postgresql(site.facts["database"], iter(runs))
    ranked = sorted(runs, key=lambda run: -run.metrics["acc"])
    loss_max = sorted(run.metrics["loss"] for run in runs)[size // 2] + 1e-6
    return {
        "experiment": "sweep",
        "experiment_id": experiment_id,
        "page": PAGE_RUNS,
        "condition": f"metrics.loss < {loss_max}",
        "newest": [run.info.run_name for run in reversed(runs)],
        "best": [run.info.run_name for run in ranked][:PAGE_RUNS],
        "matching": [run.info.run_name for run in ranked if run.metrics["loss"] < loss_max][:PAGE_RUNS],
        "gone": [f"runs/get?run_id={run.info.run_id}" for run in runs[:: 1 + size // 100]],
    }


def deleted_runs(site: Site, size: int) -> Facts:
    """Store an experiment, and mark it as deleted."""
    facts = site.once(stored_runs, size)
    _api(site, "experiments/delete", experiment_id=facts["experiment_id"])
    return facts


def training(site: Site, size: int) -> Facts:
    """Generate what a training logs."""
    rng = site.random("training")
    return {
        "params": {f"p{number}": str(rng.randrange(100)) for number in range(20)},
        "metrics": ["loss", *(f"m{number}" for number in range(9))],
        "values": [rng.random() for _ in range(size)],
        "seed": site.seed,
    }


def _create_run(site: Site) -> Any:
    return _api(site, "runs/create", experiment_id="0", start_time=now_ms())["run"]["info"]


def _log_curve(site: Site, run_id: str, values: list[float], steps: range) -> None:
    time_ms = now_ms()  # a version's metrics are those that were logged before it
    points = [{"key": "loss", "value": values[step], "step": step, "timestamp": time_ms} for step in steps]
    for first in range(0, len(points), BATCH_POINTS):
        _api(site, "runs/log-batch", run_id=run_id, metrics=points[first : first + BATCH_POINTS])


def stored_curve(site: Site, size: int) -> Facts:
    """Store a run with one curve."""
    values, run_id = training(site, size)["values"], _create_run(site)["run_id"]
    _log_curve(site, run_id, values, range(size))
    own_id = get_run(run_id, endpoints=site.facts["endpoints"]).id if site.system == SYNOD else None
    return {"run_id": run_id, "own_id": own_id, "values": values, "last_value": values[-1]}


def stored_versions(site: Site, size: int) -> Facts:
    """Register a model's versions as checkpoints of trainings, which log on after each."""
    values = training(site, (VERSIONS_OF_RUN + 1) * STEPS_OF_VERSION)["values"]
    _api(site, "registered-models/create", name="classifier")
    for first in range(0, size, VERSIONS_OF_RUN):
        run = _create_run(site)
        for number in range(min(VERSIONS_OF_RUN, size - first) + 1):
            if number:
                source = f"{run['artifact_uri']}/checkpoint-{number}"
                _api(site, "model-versions/create", name="classifier", source=source, run_id=run["run_id"])
            _log_curve(site, run["run_id"], values, range(number * STEPS_OF_VERSION, (number + 1) * STEPS_OF_VERSION))
        _api(site, "runs/update", run_id=run["run_id"], status="FINISHED")
    versions = list(range(size, 0, -1))
    gone = ["registered-models/get?name=classifier", f"model-versions/get?name=classifier&version={size}"]
    return {"model": "classifier", "versions": versions, "newest": versions[:PER_PAGE], "gone": gone}


def alias_moves(model: str, site: Site, size: int) -> Facts:
    """Register two versions, between which an alias is to move."""
    _api(site, "registered-models/create", name=model)
    run = _create_run(site)
    for _ in range(2):
        _api(site, "model-versions/create", name=model, source=f"{run['artifact_uri']}/model", run_id=run["run_id"])
    targets = [1 + move % 2 for move in range(size)]
    return {"model": model, "targets": targets, "last_target": targets[-1]}


def webhooks(site: Site, size: int) -> Facts:
    """Create webhooks that wait for another event than the move of an alias."""
    facts, events = alias_moves("watched", site, ALIAS_MOVES), [{"entity": "PROMPT", "action": "CREATED"}]
    for number in range(size):
        _api(site, "webhooks", name=f"hook-{number}", url=f"{site.facts['receiver']}/{number}", events=events)
    return facts


def small_files(site: Site, size: int) -> Facts:
    rng, directory = site.random("files"), site.directory / "files"
    directory.mkdir()
    sizes = {f"files/{number}.txt": rng.randrange(100, 1000) for number in range(size)}
    for name, length in sizes.items():
        (site.directory / name).write_bytes(rng.randbytes(length))
    return {"path": str(directory), "file_sizes": sizes}


def large_file(site: Site, size: int) -> Facts:
    rng, path = site.random("weights"), site.directory / "weights.bin"
    with path.open("wb") as file:
        file.writelines(rng.randbytes(1000) for _ in range(size))
    return {"path": str(path)}


def questions(site: Site, size: int) -> Facts:
    rng = site.random("questions")
    return {"questions": sorted(rng.randbytes(200).hex(" ", 4) for _ in range(size))}


def stored_traces(site: Site, size: int) -> Facts:
    facts = questions(site, size) | {"experiment": "traced"}
    site.call(mlflow_client.log_traces, facts | {"name": facts["experiment"]})
    return facts


def stored_lineage(site: Site, size: int) -> Facts:
    """Store a data set, and runs that each read it and produce a model."""

    async def fill() -> int:
        async with connect_async(site.facts["endpoints"]) as store:
            md = AsyncMetadata(store)
            await md.define_type("File")
            await md.define_type("Train", kind="execution")
            async with md.load() as load:
                root = await load.put_artifact("File", name="data")
                for number in range(size):
                    run = await load.put_execution("Train")
                    await load.put_input(run, root)
                    await load.put_output(run, await load.put_artifact("File", name=f"model-{number}"))
            return root

    return {"root": asyncio.run(fill()), "nodes": 1 + 2 * size}


def s3_bucket(site: Site, size: int) -> Facts:
    """Serve the listing of a root in which each run has a directory with one file."""
    rng = site.random("bucket")
    names = [f"{run:08}/f-{rng.randbytes(16).hex()}/weights.bin" for run in range(size)]
    return {"names": names, "bucket_url": site.stack.enter_context(listing_server(names))}


# ---------------------------------------------------------------------------------------------------------------- steps


@dataclass(frozen=True)
class Page:
    """A step that gets a path, whose ``{fields}`` are facts, and parses the response."""

    path: str
    parse: Callable[[str], Any]

    def __call__(self, _site: Site, facts: Facts) -> Any:
        return self.parse(request(facts["url"], self.path.format_map(facts)).decode())


def search_by_rest(site: Site, facts: Facts) -> list[str]:
    fields = {"experiment_ids": [facts["experiment_id"]], "order_by": ["metrics.acc DESC"], "max_results": PAGE_RUNS}
    return [run["info"]["run_name"] for run in _api(site, "runs/search", **fields)["runs"]]


def run_names(text: str) -> list[str]:
    return list(dict.fromkeys(re.findall(r"\brun-\d+", text)))


def version_numbers(pattern: str, text: str) -> list[int]:
    return list(map(int, re.findall(pattern, text)))


def last_plotted_value(text: str) -> Any:
    return json.loads(text)["plots"][0]["curves"][0]["values"][-1]


MLFLOW_CURVE: Final = Page(
    "/ajax-api/2.0/mlflow/metrics/get-history-bulk-interval?run_ids={run_id}&metric_key=loss&max_results=2000",
    lambda text: json.loads(text)["metrics"][-1]["value"],
)
MLFLOW_VERSIONS: Final = Page(
    "/ajax-api/2.0/mlflow/model-versions/search?filter=name%3D'{model}'&order_by=version_number+DESC"
    f"&max_results={PER_PAGE}",
    partial(version_numbers, r'"version": "(\d+)"'),
)

# -------------------------------------------------------------------------------------------------------------- results


def _task_runs(site: Site, facts: Facts) -> list[Any]:
    """Return the runs of the experiment that is named after the task."""
    experiment = _api(site, f"experiments/get-by-name?experiment_name={facts['name']}")["experiment"]
    return list(_api(site, "runs/search", experiment_ids=[experiment["experiment_id"]], max_results=50_000)["runs"])


def has_runs(site: Site, facts: Facts) -> bool:
    """Return True if each value is the loss of one run that has all parameters."""
    found = [run["data"] for run in _task_runs(site, facts)]
    losses = [each["value"] for run in found if len(run["params"]) == len(facts["params"]) for each in run["metrics"]]
    return sorted(losses) == sorted(facts["values"])


def read_curve(site: Site, facts: Facts) -> list[float]:
    (run,) = _task_runs(site, facts)
    route, page, points = f"metrics/get-history?run_id={run['info']['run_id']}&metric_key=loss", "", list[Any]()
    while True:
        response = _api(site, f"{route}&max_results=25000{page}")
        points += response.get("metrics", [])
        if not response.get("next_page_token"):
            return [point["value"] for point in sorted(points, key=lambda point: point["step"])]
        page = f"&page_token={response['next_page_token']}"


def read_file_sizes(site: Site, facts: Facts) -> dict[str, int]:
    (run,) = _task_runs(site, facts)
    files = _api(site, f"artifacts/list?run_id={run['info']['run_id']}&path=files")["files"]
    return {file["path"]: int(file["file_size"]) for file in files}


def is_same_file(site: Site, facts: Facts) -> bool:
    download = site.directory / facts["output"]
    return not download.samefile(facts["path"]) and filecmp.cmp(download, facts["path"], shallow=False)


def read_traces(site: Site, facts: Facts) -> Any:
    return site.call(mlflow_client.read_traces, {"experiment": facts["name"]})


def are_gone(site: Site, facts: Facts) -> bool:
    """Return True if none of the routes in the fact ``gone`` finds its object."""
    for route in facts["gone"]:
        try:
            _api(site, route)
        except OSError as error:
            if "RESOURCE_DOES_NOT_EXIST" not in str(error):
                raise
        else:
            return False
    return True


def has_all_records(_site: Site, facts: Facts) -> bool:
    report = json.loads(facts["output"])
    return bool(report["records"] >= facts["size"] and not report["problems"])


# ---------------------------------------------------------------------------------------------------------------- tasks

# fmt: off
TRACKING: Final = Group("MLflow", start_console, start_mlflow, [
    Task("mlflow-first-search", "the first sorted search of {} runs", RUNS, stored_runs,
         **on_both(Call(mlflow_client.sort_runs)), expected="best"),
    Task("mlflow-search", "filter and sort {} runs", RUNS, stored_runs,
         **on_both(Call(mlflow_client.search_runs)), expected="matching"),
    Task("library-search", "filter and sort {} runs", RUNS, stored_runs,
         Call(library.search_runs), Call(mlflow_client.search_runs), expected="matching"),
    Task("library-runs", "read {} runs into a frame", RUNS, stored_runs,
         Call(library.list_runs), Call(mlflow_client.list_runs), expected="newest"),
    Task("cli-runs", "print the best of {} runs", RUNS, stored_runs,
         Command("synod md runs {experiment} --order-by=-metrics.acc --limit {page}", run_names), expected="best"),
    Task("page-runs", "show the best of {} runs", RUNS, stored_runs,
         Page("/runs?order=-metrics.acc", run_names), search_by_rest, expected="best"),
    Task("cli-md-backup", "back up {} runs", RUNS, stored_runs,
         Command("synod md backup md-backup --json"), read=has_all_records, expected=True),
    Task("cli-gc", "collect {} deleted runs", RUNS, deleted_runs,
         Command("synod md gc --grace 0s"), Command("mlflow gc --backend-store-uri {database_uri}"),
         read=are_gone, expected=True),
    Task("library-s3-listing", "list an S3 root of {} runs, as gc does", 25_000, s3_bucket,
         Call(s3_root.list_files), expected="names", is_offline=True),
    Task("library-start-runs", "track {} short runs", 200, training,
         Call(library.start_runs), Call(mlflow_client.start_runs), read=has_runs, expected=True),
    Task("library-log", "log ten metrics at {} steps", 1000, training,
         Call(library.log_steps), Call(mlflow_client.log_steps), read=read_curve, expected="values"),
    Task("mlflow-log", "log ten metrics at {} steps", 1000, training,
         **on_both(Call(mlflow_client.log_steps)), read=read_curve, expected="values"),
    Task("mlflow-curve", "read a curve of {} points", POINTS, stored_curve,
         **on_both(Call(mlflow_client.read_curve)), expected="values"),
    Task("page-curve", "plot a curve of {} points", POINTS, stored_curve,
         Page("/curves.json?runs={own_id}&metric=loss", last_plotted_value), MLFLOW_CURVE, expected="last_value"),
    Task("mlflow-upload", "upload {} small files", 2000, small_files,
         **on_both(Call(mlflow_client.upload)), read=read_file_sizes, expected="file_sizes"),
    Task("library-large-file", "upload and download {} kB", 500_000, large_file,
         Call(library.upload_and_download), Call(mlflow_client.upload_and_download), read=is_same_file, expected=True),
    Task("library-versions", "list {} model versions", VERSIONS, stored_versions,
         Call(library.list_versions), Call(mlflow_client.list_versions), expected="versions"),
    Task("mlflow-versions", "list {} model versions", VERSIONS, stored_versions,
         **on_both(Call(mlflow_client.list_versions)), expected="versions"),
    Task("page-model", "show a model with {} versions", VERSIONS, stored_versions,
         Page("/models/{model}", partial(version_numbers, r">v(\d+)</a>")), MLFLOW_VERSIONS, expected="newest"),
    Task("mlflow-delete-model", "delete a model with {} versions", VERSIONS, stored_versions,
         **on_both(Call(mlflow_client.delete_model)), read=are_gone, expected=True),
    Task("mlflow-trace", "log {} traces of three spans", 300, questions,
         **on_both(Call(mlflow_client.log_traces)), read=read_traces, expected="questions"),
    Task("mlflow-read-traces", "read {} traces with their spans", 300, stored_traces,
         **on_both(Call(mlflow_client.read_traces)), expected="questions"),
    Task("cli-lineage", "trace a data set to {} models", 1000, stored_lineage,
         Command("synod md lineage {root} --direction down --json", lambda text: len(json.loads(text)["nodes"])),
         expected="nodes"),
    Task("library-optuna", "run a study of {} trials", 500, training,
         Call(study.optimize)),
    Task("mlflow-alias", "move an alias {} times", ALIAS_MOVES, partial(alias_moves, "unwatched"),
         **on_both(Call(mlflow_client.move_alias)), expected="last_target"),
    Task("mlflow-alias-webhooks", f"move an alias {ALIAS_MOVES} times beside {{}} webhooks", 100, webhooks,
         **on_both(Call(mlflow_client.move_alias)), expected="last_target"),
])
# fmt: on
