"""One reader for each entry point. A method reports those of its subject's `facts` that the entry point shows.

A method returns None, or is rejected, if the subject does not exist. It returns {} if the entry point cannot tell.
"""

import contextlib
import csv
import re
from pathlib import Path

import synod
from tests.model.promotions import pointer_arguments
from tests.model.records import COMPLETE, PURGED
from tests.model.rules.declaration import METRICS, TAG_NAMES
from tests.model.rules.registry import PROMPT_TEXT
from tests.model.rules.runs import STATES

DELETED = "mlflow.deleted_time"


def _own_tags(tags):
    return {name: value for name, value in tags.items() if name in TAG_NAMES}


def _texts(params):
    return {name: str(value) for name, value in params.items()}


def _pairs(items):
    return {item["key"]: item["value"] for item in items or ()}


def _words(aliases):
    return sorted(alias.rpartition("@")[2] for alias in aliases)


def _columns(row, prefix):
    return {name.removeprefix(prefix): value for name, value in row.items() if name.startswith(prefix) and value != ""}


def _row(row):
    """Return the facts in a row of a table of runs."""
    return {name: row[name] for name in ("name", "experiment", "state")} | {
        "deleted": bool(row.get(f"custom.{DELETED}")),
        "params": _texts(_columns(row, "params.")),
        "tags": _own_tags(_columns(row, "tags.")),
        "last": {name: float(value) for name, value in _columns(row, "metrics.").items() if name in METRICS},
    }


def _moves(pairs):
    return {"moves": [(before, after) for before, after in pairs if before != after]}


def _weights(path):
    return (path / "weights" if path.is_dir() else path).read_bytes()


class NativeReader:
    def __init__(self, world):
        self._md, self._address = world.md.target, world.address

    def experiment(self, experiment):
        found = self._md.get(experiment.id)
        return {"name": found.name, "deleted": DELETED in found.custom, "tags": self._md.tags(found)}

    def run(self, run):
        md = self._md
        found = md.get(run.id)
        (experiment,) = md.contexts_of(found)
        return {
            "name": found.name,
            "experiment": experiment.name,
            "state": found.state,
            "deleted": DELETED in found.custom,
            "params": _texts(md.params(found)),
            "has_traceback": "out of memory" in md.tags(found).get("synod.traceback", ""),
            "tags": _own_tags(md.tags(found)),
            "last": {name: summary.last for name, summary in md.summaries([found])[found.id].items()},
        }

    def table(self):
        frame = synod.runs(deleted=True, **self._address).astype(object)
        return {identity: _row(row) for identity, row in frame.where(frame.notna(), "").to_dict("index").items()}

    def points(self, run):
        names = self._md.metric_names(run.id)
        return {"curves": {name: sorted((p.step, p.value) for p in self._md.metric(run.id, name)) for name in names}}

    def files(self, run):
        outputs = [self._md.get(edge.target) for edge in self._md.edges(run.id) if edge.kind == "output"]
        return {"copies": sorted(each.name for each in outputs if each.type == "synod.file")}

    def file(self, run, name):
        return {"content": synod.download(run.id, name, **self._address).read_bytes()}

    def model(self, name):
        states, latest = [version.state for version in self._md.versions(name)], None
        with contextlib.suppress(synod.NotFound):
            latest = int(self._md.resolve(name).version)
        return {"states": states, "latest": latest}

    def alias(self, name, word):
        return {"id": self._md.resolve(f"{name}@{word}").id}

    def history(self, name, pointer):
        name, stage = pointer_arguments(name, pointer)
        moves = synod.promotions(name, stage=stage, **self._address)
        assert not any(move.gap for move in moves), f"a move was not recorded: {moves}"
        return _moves((move.before, move.after) for move in moves)

    def version(self, version):
        md, identity = self._md, version.id
        return {
            "state": md.get(identity).state,
            "tags": _own_tags(md.tags(identity)),
            "aliases": _words(md.aliases(identity)),
        }

    def content(self, version):
        if version.is_prompt:
            return {"content": self._md.tags(version.id)[PROMPT_TEXT].encode()}
        return {"content": _weights(synod.download(version.ref, **self._address))}


class CommandReader:
    def __init__(self, world):
        self._cli = world.cli

    def experiment(self, experiment):
        shown = self._cli("show", experiment.id)
        found = shown["object"]
        return {"name": found["name"], "deleted": DELETED in found.get("custom", {}), "tags": shown["tags"]}

    def run(self, run):
        shown = self._cli("show", run.id)
        (experiment,) = (edge["target"] for edge in shown["edges"] if edge["kind"] == "member")
        return self._run(shown["object"], shown["tags"]) | {
            "experiment_id": experiment,
            "params": _texts(shown["params"]),
        }

    def table(self):
        return {
            row["id"]: self._run(row, row["tags"]) | {"last": {name: m["last"] for name, m in row["metrics"].items()}}
            for row in self._cli("runs", "--limit", 1000)["items"]
        }

    def _run(self, found, tags):
        state, deleted = found.get("state", COMPLETE), DELETED in found.get("custom", {})  # JSON omits defaults
        return {"name": found["name"], "state": state, "deleted": deleted, "tags": _own_tags(tags)}

    def points(self, run):
        curves = {name: self._cli("metrics", run.id, name) for name in METRICS}
        return {"curves": {name: sorted((p["step"], p["value"]) for p in ps) for name, ps in curves.items() if ps}}

    def file(self, run, name):
        return {"content": Path(self._cli("download", run.id, name)["path"]).read_bytes()}

    def model(self, name):
        return {"states": [version["state"] for version in self._cli("versions", name)]}

    def alias(self, name, word):
        return next(({"id": identity} for identity in self._cli("alias", f"{name}@{word}").values()), None)

    def history(self, name, pointer):
        name, stage = pointer_arguments(name, pointer)
        moves = self._cli("promotions", name, "--limit", 1000, *(["--stage", stage] if stage else []))
        return _moves((move.get("before"), move.get("after")) for move in moves)

    def version(self, version):
        shown = self._cli("show", version.id)
        return {
            "state": shown["object"]["state"],
            "tags": _own_tags(shown["tags"]),
            "aliases": _words(shown["aliases"]),
        }

    def content(self, version):
        return {} if version.is_prompt else {"content": _weights(Path(self._cli("download", version.ref)["path"]))}


class MlflowReader:
    def __init__(self, world):
        self._world, self._call, self._page = world, world.mlflow, world.console.page

    def experiment(self, experiment):
        found = self._call("GET experiments/get", experiment_id=experiment.id)["experiment"]
        deleted = found["lifecycle_stage"] == "deleted"
        return {"name": found["name"], "deleted": deleted, "tags": _pairs(found.get("tags"))}

    def run(self, run):
        return self._run(self._call("GET runs/get", run_id=run.mlflow_id)["run"])

    def table(self):
        model = self._world.model
        ids, experiments = {run.mlflow_id: run.id for run in model.runs}, [str(each.id) for each in model.experiments]
        found = self._call("POST runs/search", experiment_ids=["0", *experiments], run_view_type="ALL")
        return {ids.get(run["info"]["run_id"]): self._run(run) for run in found.get("runs", ())}

    def _run(self, run):
        info, data = run["info"], run.get("data", {})
        return {
            "name": info["run_name"],
            "experiment_id": int(info["experiment_id"]),
            "state": STATES[info["status"]],
            "deleted": info["lifecycle_stage"] == "deleted",
            "params": _pairs(data.get("params")),
            "tags": _own_tags(_pairs(data.get("tags"))),
            "last": _pairs(data.get("metrics")),
        }

    def points(self, run):
        curves = {}
        for name in METRICS:
            if points := self._call("GET metrics/get-history", run_id=run.mlflow_id, metric_key=name).get("metrics"):
                curves[name] = sorted((point["step"], point["value"]) for point in points)
        return {"curves": curves}

    def files(self, run):
        entries = self._call("GET artifacts/list", run_id=run.mlflow_id).get("files", ())
        return {"top_level": sorted(entry["path"] for entry in entries)}

    def file(self, run, name):
        return {"content": self._page("/get-artifact", run_id=run.mlflow_id, path=name).content}

    def model(self, name):
        found = self._call("GET registered-models/get", name=name)["registered_model"]
        return {
            "newest_by_stage": {v["current_stage"]: int(v["version"]) for v in found.get("latest_versions", ())},
            "aliases": {alias["alias"]: int(alias["version"]) for alias in found.get("aliases", ())},
            "tags": _own_tags(_pairs(found.get("tags"))),
            "description": found.get("description", ""),
        }

    def alias(self, name, word):
        return {
            "number": int(self._call("GET registered-models/alias", name=name, alias=word)["model_version"]["version"])
        }

    def version(self, version):
        if version.state == PURGED or version.model.deleted:
            return {}  # `content` checks that it is gone
        found = self._version(version)
        return {
            "stage": found["current_stage"],
            "tags": _own_tags(_pairs(found.get("tags"))),
            "aliases": found.get("aliases", []),
            "description": found.get("description", ""),
        }

    def _version(self, version):
        return self._call("GET model-versions/get", name=version.model.name, version=version.number)["model_version"]

    def content(self, version):
        if version.is_prompt:
            return {"content": _pairs(self._version(version)["tags"])[PROMPT_TEXT].encode()}
        named = {"name": version.model.name, "version": version.number}
        uri = self._call("GET model-versions/get-download-uri", **named)["artifact_uri"]
        if uri.startswith("runs:/"):
            _, run_id, path = uri.split("/", 2)
            return {"content": self._page("/get-artifact", run_id=run_id, path=f"{path}/weights").content}
        if not uri.startswith("mlflow-artifacts:"):
            return {"content": _weights(Path(uri.removeprefix("file://")))}
        return {"content": self._world.console.artifact("GET", uri.removesuffix("/weights") + "/weights")}


class ConsoleReader:
    def __init__(self, world):
        self._page = world.console.page

    def _rows(self, table, **query):
        rows = {}
        for view in ("active", "deleted"):
            text = self._page(f"/{table}.csv", view=view, **query).content.decode("utf-8-sig")
            for row in csv.DictReader(text.splitlines()):
                rows[int(row["id"])] = row | {f"custom.{DELETED}": view == "deleted"}
            if rows and "filter" in query:
                break
        return rows

    def experiment(self, experiment):
        for row in self._rows("experiments", filter=f"id = {experiment.id}").values():
            return {"name": row["name"], "deleted": row[f"custom.{DELETED}"], "tags": _columns(row, "tags.")}
        return None

    def run(self, run):
        return next(map(_row, self._rows("runs", filter=f"id = {run.id}").values()), None)

    def table(self):
        return {identity: _row(row) for identity, row in self._rows("runs").items()}

    def points(self, run):
        drawn = self._page("/curves.json", runs=run.id, metric=METRICS).json()["plots"]
        return {"counts": {each["metric"]: each["curves"][0]["points"] for each in drawn if each["curves"]}}

    def file(self, run, name):
        return {"content": self._page(f"/files/{run.id}", path=name).content}

    def model(self, name):
        stages, aliases, rows = {}, {}, []
        while True:
            page = self._page(f"/models/{name}", skip=len(rows)).text
            rows += page.split('<th scope="row">')[1:]
            if 'rel="next"' not in page:
                break
        for row in rows:
            number = int(re.search(r">v(\d+)<", row)[1])
            stages[number] = re.search(r"<option selected>(\w+)", row)[1]
            aliases |= dict.fromkeys(re.findall(rf'name="alias" value="{name}@(\w+)"', row), number)
        return {"stages": stages, "aliases": aliases}

    def history(self, name, pointer):
        name, stage = pointer_arguments(name, pointer)
        text = self._page("/promotions", name=name, stage=stage or "", limit=1000).text
        ids = [
            int(found) if found else None
            for found in re.findall(r'<td><(?:a href="/artifacts/(\d+)|span class="type">none)', text)
        ]
        return _moves(zip(ids[::2], ids[1::2], strict=True))

    def content(self, version):
        if version.is_prompt or not version.in_root:
            return {}
        return {"content": self._page(f"/files/{version.id}", path="weights").content}


READERS = (NativeReader, MlflowReader, ConsoleReader, CommandReader)
