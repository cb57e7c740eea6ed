"""Seeded random calls of MLflow's REST API, valid and invalid. Ids are symbols such as ``<run3>``."""

import json
import random
import re
from typing import NamedTuple


class Call(NamedTuple):
    method: str
    path: str
    request: dict
    creates: str = ""
    """The symbol of the entity that the call creates."""


KEYS = ["loss", "acc", "val/f1", "a b", "opt.lr", "größe"]
BAD_KEYS = ["", "a//b", "../up", "/root", "what?", "k" * 251]
TEXTS = ["0.1", "0.10", "1e-5", "9", "10", "007", "True", "None", "adam", "Adam", "a%b", "", "größe\n", "x" * 70]
VALUES = [0, 0.5, -1.5, 2, 1e-300, 1e300, "0.25", "NaN", "Infinity", "-Infinity"]
STEPS = [0, 0, 1, 2, 3, -1, -5000, 4096, 2**40]
STATUSES = ["RUNNING", "SCHEDULED", "FINISHED", "FAILED", "KILLED"]
VIEWS = ["ACTIVE_ONLY", "ALL", "ALL", "DELETED_ONLY"]
STAGES = ["None", "Staging", "production", "Archived", "Nowhere"]
PATTERNS = ["%", "a%", "%1%", "_", "ADAM", "%b"]
BAD_FILTERS = [
    *("metrics.loss > 'a'", "params.acc = 1", "params.acc > '1'", "nothing = 'a'", "what.key = 'a'", "tags.acc ="),
    *("tags.acc = 'a' OR tags.acc = 'b'", "(tags.acc = 'a')", "tags.acc = 'open", "metrics.loss LIKE 1", "= 1"),
    *("tags.acc = adam", "metrics.loss IS NULL", "tags.acc == 'a'", "tags.acc <> 'a'", "dataset.size = 'a'"),
]
BAD_ORDERS = ["nothing", "what.key", "name SIDEWAYS", "name ASC DESC", ""]


class RandomCalls:
    """``known`` has the symbols of the entities that exist, by kind; the caller adds to it."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.seed = seed
        self.known = {"exp": [], "run": [], "model": []}
        self.count = 0

    def next(self):
        self.count += 1
        for kind, create in (("exp", self.create_experiment), ("run", self.create_run), ("model", self.create_model)):
            if len(self.known[kind]) < 2:
                return create()
        weights = {
            self.create_experiment: 1,
            self.change_experiment: 3,
            self.get_experiment: 2,
            self.search_experiments: 3,
            self.create_run: 3,
            self.change_run: 5,
            self.get_run: 6,
            self.search_runs: 14,
            self.history: 6,
            self.log_one: 12,
            self.log_batch: 10,
            self.log_lineage: 5,
            self.create_model: 1,
            self.change_model: 3,
            self.read_models: 4,
            self.change_registered: 5,
            self.change_version: 9,
            self.read_registry: 9,
            self.use_prompt: 8,
        }
        return self.rng.choices(list(weights), list(weights.values()))[0]()

    # Values

    def pick(self, *choices):
        return self.rng.choice(choices)

    def rarely(self):
        return self.rng.random() < 0.04

    def some(self, make, most):
        return [make() for _ in range(self.rng.randint(0, most))]

    def maybe(self, **fields):
        return {name: value for name, value in fields.items() if self.rng.random() < 0.6}

    def symbol(self, kind):
        return f"<{kind}{self.seed}x{self.count}>"

    def experiment(self):
        return self.pick("987654", "abc") if self.rarely() else self.pick("0", *self.known["exp"][-3:] * 2)

    def run(self):
        return self.pick("f" * 32, "nothing", "") if self.rarely() else self.pick(*self.known["run"][-10:])

    def model(self):
        return self.pick(*self.known["model"][-4:])

    def name(self):
        return f"{self.pick('a', 'b', 'B', 'ab', 'c d')}{self.seed}"

    def key(self):
        return self.pick(*BAD_KEYS) if self.rarely() else self.pick(*KEYS)

    def pair(self):
        return {"key": self.key(), "value": "v" * 9000 if self.rarely() else self.pick(*TEXTS)}

    def valid_pairs(self):
        return [{"key": key, "value": self.pick(*TEXTS)} for key in self.rng.sample(KEYS, self.rng.randint(0, 3))]

    def metric(self):
        found = {
            "key": self.pick(*KEYS[:3], self.key()),
            "value": self.pick(*VALUES),
            "timestamp": self.pick(0, 5, "7"),
        }
        if self.rng.random() < 0.01:
            return self.pick({**found, "timestamp": -1}, {"key": "loss", "value": 1}, {"key": "loss", "timestamp": 1})
        # In MLflow's order NaN ties with 0, so the two never share a step here.
        return found | ({"step": 7} if found["value"] == "NaN" else self.maybe(step=self.pick(*STEPS)))

    def text_condition(self, field, texts=TEXTS, *, nulls=True):
        operator = self.pick("=", "=", "!=", "LIKE", "ilike", *(("IS NULL", "IS NOT NULL") if nulls else ()))
        if "NULL" in operator:
            return f"{field} {operator}"
        return f"{field} {operator} '{self.pick(*(texts if '=' in operator else PATTERNS))}'"

    def field(self, *prefixes):
        quote = self.pick("`", '"')
        return self.pick(*prefixes) + "." + self.pick("loss", "acc", f"{quote}{self.pick(*KEYS)}{quote}")

    def comparison(self, field, *numbers):
        return f"{field} {self.pick('=', '!=', '<', '<=', '>', '>=')} {self.pick(*numbers)}"

    def listed(self, field, make):
        return f"{field} {self.pick('IN', 'NOT IN')} ({', '.join(repr(make()) for _ in range(self.pick(1, 3)))})"

    def search(self, conditions, orders):
        source = self.pick(" AND ", " and ").join(self.rng.sample(conditions, self.pick(0, 1, 1, 1, 2)))
        order_by = [each + self.pick("", " ASC", " desc") for each in self.rng.sample(orders, self.pick(0, 1, 1, 2))]
        return {
            "filter": self.pick(*BAD_FILTERS) if self.rarely() else source,
            "order_by": [self.pick(*BAD_ORDERS)] if self.rarely() else order_by,
            "max_results": self.pick(-1, 10**6) if self.rarely() else self.pick(3, 50),
        } | ({"page_token": "nonsense"} if self.rarely() else {})

    # Experiments

    def create_experiment(self):
        name = self.pick("", " ", "n" * 501, "Default") if self.rarely() else f"{self.name()}-{self.rng.randrange(9)}"
        location = self.pick("s3://bucket/path", "mlflow-artifacts:/shared/", "s3://b/p?x=1", "runs:/a", "s3://b#c")
        request = {"name": name, "tags": self.valid_pairs(), **self.maybe(artifact_location=location)}
        return Call("POST", "experiments/create", request, self.symbol("exp"))

    def change_experiment(self):
        path, request = self.pick(
            ("update", {"new_name": self.pick("", f"{self.name()}-{self.count}")}),
            ("set-experiment-tag", self.pair()),
            ("delete-experiment-tag", {"key": self.key()}),
            ("delete", {}),
            *[("restore", {})] * 3,
        )
        return Call("POST", f"experiments/{path}", {"experiment_id": self.experiment(), **request})

    def get_experiment(self):
        name = self.pick("Default", f"{self.name()}-{self.rng.randrange(9)}")
        return self.pick(
            Call("GET", "experiments/get", {"experiment_id": self.experiment()}),
            Call("GET", "experiments/get-by-name", {"experiment_name": name}),
        )

    def search_experiments(self):
        conditions = [
            self.text_condition(self.pick("name", "attribute.name"), ["Default"], nulls=False),
            self.text_condition(self.field("tags", "tag")),
            self.comparison("creation_time", 1, 2**62),
            self.listed("experiment_id", self.experiment),
        ]
        request = self.search(conditions, ["name", "experiment_id", "creation_time", "last_update_time"])
        return Call(self.pick("GET", "POST"), "experiments/search", request | self.maybe(view_type=self.pick(*VIEWS)))

    # Runs

    def create_run(self):
        tags = self.valid_pairs()
        if self.known["run"] and self.rng.random() < 0.4:
            tags.append({"key": "mlflow.parentRunId", "value": self.run()})
        names = self.pick(("a", ""), ("b", "b"), ("", "c"), (self.name(), ""), ("a", "b"))
        if names[1]:
            tags.append({"key": "mlflow.runName", "value": names[1]})
        # Ties in the start time would be broken by the random ids.
        start_time = self.rng.randrange(1, 100) * 10**8 + self.seed * 10**5 + self.count
        request = {"experiment_id": self.experiment(), "run_name": names[0], "start_time": start_time, "tags": tags}
        return Call("POST", "runs/create", request | self.maybe(user_id=self.pick("ada", "bo")), self.symbol("run"))

    def change_run(self):
        update = self.maybe(
            status=self.pick(*STATUSES), end_time=self.pick(5, 10**10, 2 * 10**10), run_name=self.name()
        )
        path, request = self.pick(*[("update", update)] * 5, ("delete", {}), ("restore", {}), ("restore", {}))
        return Call("POST", f"runs/{path}", {"run_id": self.run(), **request})

    def get_run(self):
        return Call("GET", "runs/get", {self.pick("run_id", "run_id", "run_uuid"): self.run()})

    def log_one(self):
        special = self.pick(("mlflow.runName", self.name()), ("mlflow.parentRunId", self.run()))
        path, request = self.pick(
            *[("log-metric", self.metric())] * 4,
            *[("log-parameter", self.pair())] * 2,
            *[("set-tag", self.pair())] * 2,
            ("set-tag", {"key": special[0], "value": special[1]}),
            ("delete-tag", {"key": self.pick(self.key(), self.key(), "mlflow.parentRunId")}),
        )
        return Call("POST", f"runs/{path}", {"run_id": self.run(), **request})

    def log_batch(self):
        request = self.maybe(
            metrics=self.some(self.metric, 8), params=self.some(self.pair, 2), tags=self.some(self.pair, 3)
        )
        if self.rarely():
            many = [{"key": f"k{each}", "value": "1"} for each in range(101)]
            request = self.pick({"metrics": [self.metric()] * 1001}, {"params": many}, {"tags": many})
        return Call("POST", "runs/log-batch", {"run_id": self.run(), **request})

    def dataset_input(self):
        dataset = {"name": self.pick("iris", "adam"), "digest": "d" * 37 if self.rarely() else self.pick("d1", "d2")}
        dataset |= {"source_type": "local", "source": self.pick("{}", "[]"), **self.maybe(schema="s", profile="p")}
        tags = self.maybe(**{"mlflow.data.context": self.pick("train", "{eval"), "note": "n"})
        return {"dataset": dataset, "tags": [{"key": key, "value": value} for key, value in tags.items()]}

    def log_lineage(self):
        run, model = self.run(), self.model()
        flavors = {"sklearn": {"version": "1", "config": {"a": 1}}}
        legacy = {"artifact_path": "m", "flavors": flavors, "utc_time_created": str(self.count), "model_uuid": "u"}
        metric = {"key": self.pick("loss", "acc"), "value": self.count, "timestamp": self.count, "model_id": model}
        path, request = self.pick(
            *[("log-inputs", {"datasets": self.some(self.dataset_input, 2)})] * 3,
            ("log-inputs", {"models": [{"model_id": model}]}),
            ("outputs", {"models": [{"model_id": model, "step": self.known["model"].index(model)}]}),
            ("log-model", {"model_json": self.pick("{", "{}", *[json.dumps({"run_id": "r", **legacy})] * 3)}),
            *[("log-metric", metric | self.maybe(dataset_name="iris", dataset_digest="d1", step=1))] * 2,
        )
        return Call("POST", f"runs/{path}", {"run_id": run, **request})

    def history(self):
        runs, key = [self.run(), self.run()], self.pick(*KEYS[:3])
        steps = self.pick({}, {}, {"start_step": 0, "end_step": 3}, {"start_step": 3, "end_step": 0}, {"end_step": 1})
        limit = self.maybe(max_results=0 if self.rarely() else self.pick(1, 3, 100))
        return self.pick(
            *[Call("GET", "metrics/get-history", {"run_id": runs[0], "metric_key": key, **limit})] * 2,
            Call(
                "GET",
                "metrics/get-history-bulk-interval",
                {"run_ids": [self.pick(*self.known["run"])], "metric_key": key, **steps, **limit},
            ),
            Call("POST", "experiments/search-datasets", {"experiment_ids": self.some(self.experiment, 2)}),
        )

    def search_runs(self):
        conditions = [
            *(self.comparison(self.field("metrics", "metric"), 0, 0.5, -1.5, "1e-3") for _ in range(3)),
            *(self.text_condition(self.field("params", "parameter", "tags")) for _ in range(4)),
            # Each server draws its own run ids, so a pattern must not depend on their digits.
            re.sub("%1%|a%|%b", "%", self.text_condition("tags.mlflow.parentRunId", self.known["run"])),
            self.text_condition(
                self.pick("run_name", "attributes.`Run Name`", "tags.`mlflow.runName`"), "abc", nulls=False
            ),
            self.text_condition(self.pick("status", "attr.user_id"), [*STATUSES, "ada", ""], nulls=False),
            self.comparison(self.pick("start_time", "attributes.created", "run.end_time"), 5, 5 * 10**9),
            self.listed("attributes.run_id", lambda: self.pick(*self.known["run"])),
            self.text_condition(self.pick("dataset.name", "datasets.context"), ["iris", "train"], nulls=False),
            self.listed("datasets.digest", lambda: self.pick("d1", "d3")),
        ]
        orders = [self.field(each) for each in ("metrics", "metrics", "params", "tags")]
        request = self.search(conditions, [*orders, "start_time", "attributes.end_time", "run_name", "user_id"])
        request["experiment_ids"] = [self.experiment() for _ in range(self.pick(1, 3, 5))]
        return Call("POST", "runs/search", request | self.maybe(run_view_type=self.pick(*VIEWS)))

    # Logged models

    def create_model(self):
        request = {"experiment_id": self.experiment(), "name": self.pick("a", "b", "adam", "a/b")}
        request |= self.maybe(model_type="agent", source_run_id=self.pick(*self.known["run"]))
        request |= self.maybe(params=self.valid_pairs(), tags=self.valid_pairs())
        return Call("POST", "logged-models", request, self.symbol("model"))

    def change_model(self):
        path = f"logged-models/{self.model()}"
        status = self.pick("LOGGED_MODEL_READY", "LOGGED_MODEL_UPLOAD_FAILED")
        return self.pick(
            Call("PATCH", path, {"model_id": path.partition("/")[2], "status": status}),
            Call("PATCH", f"{path}/tags", {"tags": self.valid_pairs()}),
            Call("DELETE", f"{path}/tags/{self.pick('loss', 'acc')}", {}),
        )

    def read_models(self):
        conditions = [
            self.text_condition("name", ["a", "adam"], nulls=False),
            self.text_condition(self.pick("params.loss", "tags.acc"), nulls=False),
            self.comparison("metrics.loss", 50, 500),
        ]
        order = {"field_name": self.pick("name", "creation_time", "metrics.acc"), "ascending": self.pick(True, False)}
        request = {"experiment_ids": self.known["exp"][-3:], "filter": self.pick("", *conditions)}
        return self.pick(
            Call("GET", f"logged-models/{'m-' + 'f' * 32 if self.rarely() else self.model()}", {}),
            Call("POST", "logged-models/search", request | self.maybe(order_by=[order], max_results=3)),
        )

    # The model registry

    def version(self):
        return {"name": self.name(), "version": self.pick("x", "0") if self.rarely() else self.pick("1", "1", "2", "3")}

    def change_registered(self):
        create = self.maybe(description=self.pick(*TEXTS), tags=self.valid_pairs())
        method, path, request = self.pick(
            *[("POST", "create", create)] * 5,
            *[("PATCH", "update", {"description": self.pick(*TEXTS)})] * 2,
            *[("POST", "set-tag", self.pair())] * 2,
            ("DELETE", "delete-tag", {"key": self.key()}),
            ("POST", "rename", {"new_name": self.name()}),
            ("DELETE", "delete", {}),
        )
        return Call(method, f"registered-models/{path}", {"name": self.name(), **request})

    def change_version(self):
        run, alias = self.pick(*self.known["run"]), self.pick("best", "next", "best", "latest", "v1", "a b")
        source = self.pick({"source": "s3://bucket/model"}, {"source": f"runs:/{run}/model", "run_id": run})
        create = {"name": self.name(), **source, **self.maybe(description="first", tags=self.valid_pairs())}
        stage = {"stage": self.pick(*STAGES), "archive_existing_versions": self.pick(True, False)}
        return self.pick(
            *[Call("POST", "model-versions/create", create)] * 4,
            *[Call("POST", "model-versions/transition-stage", self.version() | stage)] * 2,
            *[Call("POST", "registered-models/alias", {**self.version(), "alias": alias})] * 2,
            Call("PATCH", "model-versions/update", {**self.version(), "description": self.pick(*TEXTS)}),
            Call("POST", "model-versions/set-tag", self.version() | self.pair()),
            Call("DELETE", "model-versions/delete-tag", {**self.version(), "key": self.key()}),
            Call("DELETE", "model-versions/delete", self.version()),
            Call("DELETE", "registered-models/alias", {"name": self.name(), "alias": alias}),
        )

    def use_prompt(self):
        prompt, flag = {"name": f"prompt-{self.pick(1, 2)}"}, {"key": "mlflow.prompt.is_prompt", "value": "true"}
        template = {"key": "mlflow.prompt.text", "value": self.pick("Hi {{name}}", "ö" * 100_000, "x" * 100_001, "a")}
        source = self.pick("dummy-source", "dummy-source", "prompt-template", "s3://bucket/model")
        version = prompt | {"version": self.pick("1", "2")}
        search = {"filter": f"tag.`{flag['key']}` {self.pick('=', '!=')} '{self.pick('true', 'false')}'"}
        return self.pick(
            *[Call("POST", "registered-models/create", prompt | {"tags": [flag]})] * 2,
            *[Call("POST", "model-versions/create", prompt | {"source": source, "tags": [flag, template]})] * 4,
            Call("POST", "registered-models/alias", version | {"alias": "live"}),
            Call("GET", "registered-models/alias", prompt | {"alias": self.pick("live", "latest")}),
            Call("GET", self.pick("model-versions/get", "model-versions/get-download-uri"), version),
            Call("GET", "registered-models/search", search),
            Call("GET", "model-versions/search", search),
        )

    def read_registry(self):
        conditions = [self.text_condition("name", [self.name()], nulls=False)]
        conditions.append(self.text_condition(self.field("tags", "tag"), nulls=False))
        of_versions = [self.listed("run_id", self.run).replace("NOT ", ""), self.comparison("version_number", 1, 2)]
        return self.pick(
            Call("GET", "registered-models/get", {"name": self.name()}),
            Call("GET", "registered-models/alias", {"name": self.name(), "alias": self.pick("best", "next", "latest")}),
            Call(
                "POST",
                "registered-models/get-latest-versions",
                {"name": self.name(), "stages": self.rng.sample(STAGES, self.pick(0, 1))},
            ),
            Call("GET", "registered-models/search", self.search(conditions, ["name", "last_updated_timestamp"])),
            Call("GET", "model-versions/get", self.version()),
            Call("GET", "model-versions/get-download-uri", self.version()),
            Call(
                "GET",
                "model-versions/search",
                self.search(conditions + of_versions, ["name", "version_number", "creation_timestamp"]),
            ),
        )
