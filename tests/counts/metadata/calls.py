"""A typical use of every public call, as a function of a `Scene`."""

import inspect
from functools import cached_property, wraps

from synod.metadata.storage.transaction import TransactionBuilder

TTL_S = 3600
"""So long that no heartbeat falls into a measurement."""


def given(make):
    """A part of a scene that is created on first use, unseen by the meter."""

    @wraps(make)
    def create(scene):
        with scene.meter.elsewhere():
            return make(scene)

    return cached_property(create)


class Scene:
    """The objects that a call works on. ``md`` is the client under test; ``other`` creates them."""

    def __init__(self, md, other, meter, name, path):
        self.md, self.other, self.meter, self.name, self.path = md, other, meter, name, path

    def close(self):
        for name in ("run", "running"):
            if name in vars(self):
                getattr(self, name).finish(KeyboardInterrupt())

    @given
    def project(self):
        return self.other.put_context("Project", f"project-{self.name}")

    @given
    def child(self):
        return self.other.put_context("Project", f"child-{self.name}", parents=[self.project])

    @given
    def team(self):
        return self.other.put_context("Project", f"team-{self.name}")

    @given
    def data(self):
        return self.other.put_artifact("Data", name=self.name, external_id=self.name, properties={"rows": 1})

    @given
    def failed(self):
        return self.other.put_execution("Train", state="FAILED")

    @given
    def trained(self):
        run = self.other.put_execution("Train", contexts=[self.project])
        self.other.put_input(run, self.data)
        self.other.log_metrics(run, {"loss": [(0, 1.0)], "acc": [(0, 0.5)]})
        return run

    @given
    def draft(self):
        return self.other.draft("model", self.name, of=[self.data], uri=self.path.as_uri())

    @given
    def dataset(self):
        return self.other.draft("dataset", f"{self.name}-rows", publish="revision")

    @given
    def version(self):
        return self.other.publish(self.draft)

    @given
    def asset(self):
        return self.version.name.partition("@")[0]

    @given
    def alias(self):
        self.other.alias(f"{self.name}@best", self.version)
        return f"{self.name}@best"

    @given
    def moved(self):
        """An alias that has been moved once."""
        self.other.alias(self.alias, self.other.publish(self.other.draft("model", self.name)))
        return self.alias

    @given
    def archived(self):
        return self.other.archive(self.data)

    @given
    def running(self):
        return self.other.execution("Train", ttl_s=TTL_S).__enter__()

    @cached_property
    def run(self):
        """A live run of the client under test."""
        cost = self.meter.cost
        with self.meter.measure():
            run = self.md.execution("Train", context="experiment", ttl_s=TTL_S).__enter__()
        self.meter.cost = cost
        return run


def enter_and_leave(block):
    with block:
        pass


def load(s):
    project = s.project
    with s.md.load() as loading:
        for _ in range(10):
            loading.put_output(loading.put_execution("Train", contexts=[project]), loading.put_artifact("Model"))


def on_loop(call):
    """Adapt a call that takes an `AsyncMetadata` and an execution."""

    async def finish(md, run):
        result = call(md, run)
        if inspect.isasyncgen(result):
            return [page async for page in result]
        return await result if inspect.isawaitable(result) else result

    def make(s):
        run = s.failed
        return s.md.store.call(lambda store: finish(s.md._inner(store), run))

    return make


def blind(md):
    return TransactionBuilder(md.backend.db, reading=False)


READS = {
    "revision": lambda s: s.md.revision(),
    "types": lambda s: s.md.types(),
    "type": lambda s: s.md.type("Data"),
    "get": lambda s: s.md.get(s.data),
    "by_name": lambda s: s.md.by_name("Data", s.data.name),
    "by_external_id": lambda s: s.md.by_external_id(s.data.external_id),
    "edges": lambda s: s.md.edges(s.trained),
    "contexts_of": lambda s: s.md.contexts_of(s.trained),
    "parents_of": lambda s: s.md.parents_of(s.child),
    "children_of": lambda s: s.md.children_of(s.child and s.project),
    "members_of": lambda s: list(s.md.members_of(s.trained and s.project)),
    "tags": lambda s: s.md.tags(s.data),
    "checks": lambda s: s.md.checks(s.dataset),
    "aliases": lambda s: s.alias and s.md.aliases(),
    "protection": lambda s: s.md.protection(),
    "promotions": lambda s: s.md.promotions(s.moved),
    "watch_promotions": lambda s: s.md.watch_promotions(s.alias).close(),
    "resolve": lambda s: s.md.resolve(s.alias),
    "lookup": lambda s: s.md.lookup(f"Data:{s.data.name}"),
    "assets": lambda s: s.asset and s.md.assets(),
    "asset": lambda s: s.md.asset(s.asset),
    "versions": lambda s: s.md.versions(s.asset),
    "model_versions": lambda s: s.md.model_versions(s.asset),
    "drafts": lambda s: s.md.drafts(s.draft and s.name),
    "open": lambda s: s.md.open(s.alias),
    "find": lambda s: s.md.find(s.trained.type, "metrics.loss < 2"),
    "find_all": lambda s: list(s.md.find_all(s.data.type, "properties.rows = 1")),
    "runs": lambda s: s.trained and s.md.runs(filter="metrics.loss < 2"),
    "usage": lambda s: s.trained and s.md.usage(),
    "impact": lambda s: s.md.impact(s.version and s.trained and s.data),
    "lineage": lambda s: s.md.lineage(s.version and s.trained and s.data),
    "history": lambda s: s.md.history(s.archived),
    "diff": lambda s: list(s.md.diff(s.data.revision, s.archived.revision, type="Data")),
    "audit": lambda s: list(s.md.audit(s.data)),
    "watch": lambda s: s.md.watch("Data").close(),
    "metric": lambda s: list(s.md.metric(s.trained, "loss")),
    "metric_names": lambda s: s.md.metric_names(s.trained),
    "curves": lambda s: s.md.curves([s.trained, s.failed]),
    "summaries": lambda s: s.md.summaries([s.trained, s.failed]),
    "params": lambda s: s.md.params(s.trained),
    "files": lambda s: s.md.files(s.trained),
    "attempts": lambda s: s.md.attempts(s.trained),
    "attempt_metrics": lambda s: s.md.attempt_metrics(s.trained, 1),
    "fork_source": lambda s: s.md.fork_source(s.trained),
    "forks": lambda s: s.md.forks(s.trained),
    "shared_metrics": lambda s: s.md.shared_metrics(s.trained),
    "child_runs": lambda s: s.md.child_runs(s.trained),
    "parent_run": lambda s: s.md.parent_run(s.trained),
}


def back_up_empty_store(s):
    """The cost of a backup grows with the store, so this measures the fixed part."""
    empty = type(s.md)(s.md.store, prefix=f"empty-{s.md._prefix}")
    empty.backup(s.path.with_name("backup"))
    return empty


WRITES = {
    "upgrade": lambda s: s.md.upgrade(),
    "relocate": lambda s: s.md.relocate("s3://old", s.path.parent),
    "check_files": lambda s: s.md.check_files(),
    "backup": back_up_empty_store,
    "restore": lambda s: back_up_empty_store(s).restore(s.path.with_name("backup")),
    "define_type": lambda s: s.md.define_type(s.name, properties={"size": int}, index=["size"]),
    "put_artifact": lambda s: s.md.put_artifact("Model", name=s.name, contexts=[s.project]),
    "put_execution": lambda s: s.md.put_execution("Train", contexts=[s.project]),
    "put_context": lambda s: s.md.put_context("Project", s.name, parents=[s.project]),
    "put_input": lambda s: s.md.put_input(s.failed, s.data),
    "put_output": lambda s: s.md.put_output(s.failed, s.data),
    "attribute": lambda s: s.md.attribute(s.data, s.project),
    "associate": lambda s: s.md.associate(s.failed, s.project),
    "add_parent": lambda s: s.md.add_parent(s.team, s.child),
    "update": lambda s: s.md.update(s.data, properties={"rows": 2}),
    "tag": lambda s: s.md.tag(s.data, {"a": "1", "b": "2"}),
    "record_check": lambda s: s.md.record_check(s.dataset, "rule", passed=True),
    "delete": lambda s: s.md.delete(s.trained),
    "delete_all": lambda s: s.md.delete_all("Train", f"id = {s.trained.id}"),
    "prune": lambda s: s.md.prune(s.trained),
    "gc": lambda s: s.data and s.md.gc(),
    "draft": lambda s: s.md.draft("model", s.asset, of=[s.data]),
    "publish": lambda s: s.md.publish(s.draft),
    "package": lambda s: s.md.package(f"package-{s.name}", [s.version, s.data]),
    "archive": lambda s: s.md.archive(s.version),
    "unarchive": lambda s: s.md.unarchive(s.archived),
    "purge": lambda s: s.md.purge(s.archived),
    "alias": lambda s: s.md.alias("production", s.version),
    "protect": lambda s: s.md.protect("live"),
    "unprotect": lambda s: s.md.unprotect("live"),
    "freeze_versions": lambda s: s.md.freeze_versions(),
    "set_stage": lambda s: s.md.set_stage(s.version, "Production"),
    "rollback": lambda s: s.md.rollback(s.moved),
    "log_metrics": lambda s: s.md.log_metrics(s.failed, {"loss": [(0, 1.0)]}),
    "log_params": lambda s: s.md.log_params(s.failed, {"lr": 0.1}),
    "execution": lambda s: enter_and_leave(s.md.execution("Train", inputs=[s.data], context="e", ttl_s=TTL_S)),
    "resume": lambda s: enter_and_leave(s.md.resume(s.failed, ttl_s=TTL_S)),
    "detach_attempt": lambda s: s.md.detach_attempt(s.failed, 1),
    "move_run": lambda s: s.md.move_run(s.failed, "keepers"),
    "cancel": lambda s: s.md.cancel(s.running.id),
    "reap": lambda s: s.running and s.md.reap(),
    "load": load,
}

LOW_LEVEL = {"find_beside": on_loop(lambda md, _: md.find_beside("Train"))}
"""Methods that only `AsyncMetadata` has."""

RUN_CALLS = {
    "log": lambda s: (s.run.log(0, {"loss": 1.0}), s.run.flush()),
    "log_metrics": lambda s: (s.run.log_metrics({"loss": 1.0, "acc": 0.5}), s.run.flush()),
    "log_params": lambda s: (s.run.log_params({"lr": 0.1}), s.run.flush()),
    "set_tags": lambda s: (s.run.set_tags({"a": "1", "b": "2"}), s.run.flush()),
    "log_input": lambda s: (s.run.log_input(s.alias), s.run.flush()),
    "log_artifact": lambda s: s.run.log_artifact(s.path).id,
    "log_model": lambda s: s.run.log_model(s.path, s.asset, aliases=["best", "new"]).id,
    "output": lambda s: s.run.output("Model", name=s.name, external_id=f"model-{s.name}"),
    "set": lambda s: s.run.set(properties={"epochs": 1}),
    "flush": lambda s: s.run.flush(),
    "complete": lambda s: (s.run.output("Model"), s.run.complete()),
    "finish": lambda s: s.run.finish(),
}
"""Methods of a live run. Those that only append to the spool are measured with their upload."""
