"""A world: one metadata store with its directories, its four entry points and its model. Many may share a cluster."""

import contextlib
import itertools
import os
import shutil
import uuid

import synod
from synod.console import Settings
from tests.model import internals
from tests.model.drivers import REJECTIONS, CommandLine, Console, Recording
from tests.model.model import Model

TIMEOUT_S = 90.0


class World:
    """Use it only within `active`.

    Args:
        cluster: see `tests.model.clusters`.
        beside: the world of another team, whose artifact root this one uses.
        shared: its console knows that.
    """

    def __init__(self, cluster, beside=None, *, shared=False):
        name = uuid.uuid4().hex[:12]
        self.cluster = cluster
        self.prefix, self.directory = f"{name}/", cluster.directory / name
        self.address = {"endpoints": cluster.endpoints, "prefix": self.prefix}
        self.model = Model(b" of the second team" if beside else b"")
        self.calls = set()
        """The calls that were made since this was last cleared."""
        self.handles = {}
        """The `SyncRun` of each attempt whose process is alive."""
        self.delayed_writes = []
        """The transactions of killed sweeps that have not reached the store yet."""
        self._paths = itertools.count()
        self.artifacts = beside.artifacts if beside else self.directory / "artifacts"
        for directory in (self.directory, self.artifacts):
            directory.mkdir(parents=True, exist_ok=True)
        self.synod = Recording(synod, "synod", self.calls)
        self.md = Recording(synod.Metadata(cluster.store, prefix=self.prefix), "Metadata", self.calls)
        self.cli = CommandLine(cluster.endpoints, self.prefix, TIMEOUT_S, self.calls)
        # The warm-up runs on a timer, so a failure could not be replayed.
        settings = Settings(
            **self.address, artifacts=str(self.artifacts), shared_artifacts=shared, timeout_s=TIMEOUT_S, warm_up=False
        )
        with self.active():
            self.console = Console(cluster, settings, self.calls)
        self.mlflow, self.form = self.console.mlflow, self.console.form

    def active(self):
        """Return a context in which the process has this world's directories."""
        return _environment(
            SYNOD_HOME=self.directory / "home",
            SYNOD_ARTIFACTS=self.artifacts,
            SYNOD_DATA_CACHE=self.directory / "cache",
        )

    def on_host(self, host):
        """Return a context for the start of a training. A host has its own spool, and no git to wait for."""
        return _environment(SYNOD_SPOOL=self.spool(host), PATH=self.directory / "bin")

    def spool(self, host):
        return self.directory / host

    def new_path(self):
        return self.directory / f"scratch-{next(self._paths)}"

    def new_file(self, content):
        """Write a model's file, as a training does before it logs it."""
        (directory := self.new_path()).mkdir()
        (directory / "weights").write_bytes(content)
        return directory / "weights"

    def learn_ids(self):
        """Give the model's new records the ids that the store has assigned."""
        model, md = self.model, self.md.target
        for experiment in model.experiments:
            experiment.id = experiment.id or md.by_name("synod.experiment", experiment.name).id
        for run in (run for run in model.runs if run.mlflow_id):
            run.id = run.id or md.by_external_id(run.mlflow_id).id
        if unknown := [run for run in model.runs if not run.id]:  # the store has chosen their external ids
            known = {run.id for run in model.runs}
            created = sorted(md.find_all("synod.run"), key=lambda run: run.created)
            for run, stored in zip(unknown, [each for each in created if each.id not in known], strict=True):
                run.id, run.mlflow_id = stored.id, stored.external_id
        for version in model.versions:
            version.id = version.id or md.resolve(version.ref).id

    def close(self):
        for handle in self.handles.values():
            internals.kill(self.md.target, handle.target)
        self.console.close()
        self.cluster.drop(self.prefix)
        shutil.rmtree(self.directory)


@contextlib.contextmanager
def accepted_if(allowed):
    """Require that the block's call is rejected unless the model allows it. A rejection skips the rest of the block."""
    try:
        yield
    except REJECTIONS:
        if allowed:
            raise
    else:
        assert allowed, "the call was accepted, and the model rejects it"


@contextlib.contextmanager
def _environment(**variables):
    before = {name: os.environ.get(name) for name in variables}
    os.environ.update({name: str(value) for name, value in variables.items()})
    try:
        yield
    finally:
        for name, value in before.items():
            if value is None:
                del os.environ[name]
            else:
                os.environ[name] = value
