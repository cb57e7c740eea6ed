"""What an example runs in: stores in memory, hosts with spools and clocks, and reads through the public API."""

import asyncio
import collections
import contextlib
import itertools
import shutil
import tempfile
import time
from pathlib import Path
from unittest import mock

import pytest
import uvloop

import synod
from replica.ownership.process import Kernel
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.model import clocks
from synod.metadata.runs.attempts import starter as attempts
from tests.model import clusters, internals
from tests.model.drivers import CommandLine, Rejected
from tests.model.world import TIMEOUT_S


class World:
    """The hosts of one example. Time stands still unless the example advances `time_s`."""

    def __init__(self, directory, patch):
        self.directory, self._patch = directory, patch
        self.time_s, self.skews_s, self._host = 0, {}, None
        self._epoch_s, self._paths = int(time.time()), itertools.count()
        for name in ("SYNOD_HOME", "SYNOD_DATA_CACHE", "PATH"):  # without git, a run starts sooner
            patch.setenv(name, str(directory / name.lower()))
        if watch := getattr(attempts, "LeaseWatch", None):  # a killed job loses its lease at once, so no wait is needed
            patch.setattr(attempts, "LeaseWatch", lambda backend, _timeout_s, progress: watch(backend, 0, progress))
        patch.setattr(asyncio, "new_event_loop", uvloop.new_event_loop)
        patch.setattr(time, "time", lambda: float(self._now_s()))
        patch.setattr(time, "time_ns", lambda: self._now_s() * 10**9)
        # Each host has its own clock, whose time service knows its error. Readings of one second are still in order.
        self._readings = collections.defaultdict(itertools.count)
        patch.setattr(clocks, "current_kernel", lambda: Kernel(boot_id=f"host {self._host}"))
        patch.setattr(clocks, "now", lambda: 0.0)
        patch.setattr(clocks, "now_ms", lambda: 1000 * self._now_s() + next(self._readings[self.time_s]))
        patch.setattr(clocks, "_read_error_ms", lambda: 1000 * abs(self.skews_s.get(self._host, 0)))

    def _now_s(self):
        return self._epoch_s + self.time_s + self.skews_s.get(self._host, 0)

    def switch_host(self, host, spool):
        self._host = host
        self._patch.setenv("SYNOD_SPOOL", str(spool))

    def new_path(self):
        return self.directory / str(next(self._paths))

    @contextlib.contextmanager
    def new_store(self):
        """Yield an empty store in a cluster of its own."""
        directory = self.new_path()
        self._patch.setenv("SYNOD_ARTIFACTS", str(directory / "artifacts"))
        with clusters.in_process(directory, direct_reads=True) as cluster, contextlib.ExitStack() as cleanup:
            yield Store(self, cluster, "md/", cleanup)


@contextlib.contextmanager
def new_world(parent):
    with (
        tempfile.TemporaryDirectory(dir=parent) as directory,
        pytest.MonkeyPatch.context() as patch,
        internals.without_background_uploads(),
    ):
        yield World(Path(directory), patch)


class Store:
    """A metadata store, and the jobs that were started for it."""

    def __init__(self, world, cluster, prefix, cleanup):
        self.world, self._cluster, self.cleanup = world, cluster, cleanup
        self.address = {"endpoints": cluster.endpoints, "prefix": prefix}
        self.md = synod.Metadata(cluster.store, prefix=prefix)
        self.launches = []
        self.acknowledged = set()
        """The values of the points and parameters that this store has acknowledged. No two are equal."""

    def new_neighbour(self):
        """Return another store in the same cluster."""
        return Store(self.world, self._cluster, "neighbour/", self.cleanup)

    def switch_host(self, host):
        """Continue on a host, and return its spool."""
        spool = self._cluster.directory / "spools" / host
        self.world.switch_host(host, spool)
        return spool

    def call(self, work):
        return self.md.store.call(lambda inner: work(AsyncMetadata(inner, prefix=self.address["prefix"])))

    def sync(self, *spools):
        """Upload copies of spools with one ``synod md sync``. Returns its complaint, or "" if it succeeds."""
        copies = [shutil.copytree(spool, self.world.new_path() / spool.name) for spool in spools]
        try:
            CommandLine(self._cluster.endpoints, "", TIMEOUT_S, set())("sync", *copies)
        except Rejected as error:
            return str(error)
        return ""

    def faults(self):
        return self.md.store.call(lambda inner: check(inner, prefix=self.address["prefix"])).faults

    def runs(self):
        return sorted(self.md.find_all(kind="execution"), key=lambda run: run.created)

    def curves(self, run):
        return {curve.metric: _pairs(curve.points) for curve in self.md.curves([run])}

    def attempts(self, run):
        """Return the parameters and the curves of each attempt of a run."""
        if not hasattr(self.md, "attempts"):  # so that the laws can be tried on release 0.5.0
            return []
        found = []
        for attempt in self.md.attempts(run):
            metrics = self.md.attempt_metrics(run, attempt.number)
            found.append((attempt.params, {name: _pairs(points) for name, points in metrics.items()}))
        return found

    def lineage_of(self, run):
        """Return the keys of a run and of its ancestors, which name it in any store."""
        if run is None:
            return []
        key = self.md.tags(run).get("synod.key", "")
        return [key if key.startswith("job") else "", *self.lineage_of(self.md.parent_run(run))]  # loggers invent keys

    def aliases(self):
        """Return the digest of each alias's target."""
        return {alias: self.md.get(target).digest for alias, target in self.md.aliases().items()}

    def versions(self):
        every = (version for asset in self.md.assets(kind="model") for version in self.md.versions(asset.name))
        return [version for version in every if version.state != "PURGED"]

    def read_bytes(self, artifact):
        with mock.patch.dict("os.environ", SYNOD_DATA_CACHE=str(self.world.new_path())):
            return synod.download(artifact, **self.address).read_bytes()


def _pairs(points):
    return [(point.step, point.value) for point in points]
