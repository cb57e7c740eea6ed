"""A write through one console is seen at once through another, which reads at a follower in another region.

The east console is beside the leader, and the west console beside a follower. Both are given only the leader's address,
and the responses of distant replicas are delayed, so the west console must find its follower as on a real network.
"""

import asyncio
import contextlib
from itertools import count

import httpx
import pytest

from deploy.administration import admin
from replica.client import AsyncStore, Options, connect_async
from replica.node.startup import format_data_directory
from replica.transport import LinkFault
from synod.console import Settings, create_app
from tests.integration.client.nearby_reads_support import DistantPort
from tests.integration.node.leader.leader_region_support import synod
from tests.support.nodes import LONG_ELECTION_TIMEOUTS, eventually, nodes, state_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

EAST, WEST, NORTH = 1, 2, 3
REGIONS = {EAST: "east", WEST: "west", NORTH: "north"}
LAG = LinkFault(delay_s=0.1)
CUT = LinkFault(blocked=True)
TIMEOUT_S = 240.0


class Console:
    """A client of one console's MLflow API."""

    def __init__(self, http):
        self.http = http

    async def call(self, method, route, *, error=None, **fields):
        request = {"params" if method == "GET" else "json": fields}
        response = await self.http.request(method, f"/api/2.0/mlflow/{route}", **request)
        assert response.json().get("error_code") == error, f"{route}: {response.text}"
        return response.json()

    async def set_stage(self, model, stage):
        await self.call("POST", "registered-models/set-tag", name=model, key="stage", value=stage)

    async def stage(self, model):
        (tag,) = (await self.call("GET", "registered-models/get", name=model))["registered_model"]["tags"]
        return tag["value"]


class Deployment:
    """Three replicas in three regions, and the two consoles."""

    def __init__(self, cluster, stack):
        self.cluster = cluster
        self.endpoint = cluster.members[EAST][1]
        self._stack = stack
        self._names = map("model-{}".format, count())

    async def start(self):
        await self.cluster.start()
        await self.cluster.ready()
        if (leader := await self.cluster.leader()).config.replica != EAST:
            await asyncio.to_thread(admin.transfer_leadership, leader.config.listen.client, EAST)
        await eventually(self.cluster.running[EAST].engine.is_leader, "the leader is in the east", TIMEOUT_S)

    async def open_consoles(self):
        self.east, self.west = await self._open_console(EAST), await self._open_console(WEST)

    async def _open_console(self, replica):
        def connect(endpoints, **options):
            port = DistantPort(endpoints, near=self.cluster.members[replica][1])
            return AsyncStore(endpoints, Options(**options), opener=lambda *_: port)

        app = create_app(Settings(endpoints=self.endpoint, timeout_s=60.0), connect=connect)
        await self._stack.enter_async_context(app.router.lifespan_context(app))
        http = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost")
        return Console(await self._stack.enter_async_context(http))

    def disturb(self, fault, replica=WEST):
        """Apply ``fault`` to the links into a replica, and heal all others."""
        for sender, node in self.cluster.running.items():
            node.links.transport.set_faults({} if sender == replica else {replica: fault}, heal=True)

    async def await_follower_reads(self):
        """Let the west replica lag, and wait until it alone serves a call of the west console."""
        self.disturb(LAG)
        engines = {replica: node.engine for replica, node in self.cluster.running.items()}
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                before = {replica: engine.metrics.reads_served for replica, engine in engines.items()}
                await self.west.call("GET", "registered-models/get", name="none", error="RESOURCE_DOES_NOT_EXIST")
                served = {
                    replica for replica, engine in engines.items() if engine.metrics.reads_served > before[replica]
                }
                if served == {WEST} and not engines[WEST].is_leader():
                    return

    async def create_model(self):
        """Return the name of a new model in stage "old", which the west console has seen."""
        name = next(self._names)
        await self.east.call("POST", "registered-models/create", name=name)
        await self.west.set_stage(name, "old")  # not a false "does not exist"
        assert await self.west.stage(name) == "old"
        return name

    async def check_read(self, model):
        await self.east.set_stage(model, "new")
        assert await self.west.stage(model) == "new", "stale read"

    async def check_write(self, model):
        """Write the value that the west console has seen last, after the east console has changed it."""
        await self.east.set_stage(model, "new")
        await self.west.set_stage(model, "old")
        assert await self.east.stage(model) == "old", "lost write"

    async def check_registry(self):
        east, west, name = self.east, self.west, await self.create_model()
        await self.check_write(name)
        await self.check_read(name)
        for console, version in ((west, "1"), (east, "2"), (west, "3")):
            created = await console.call("POST", "model-versions/create", name=name, source="s3://models/one")
            assert created["model_version"]["version"] == version
        alias = {"name": name, "alias": "best"}
        for console, version in ((west, "1"), (east, "2"), (west, "1")):
            await console.call("POST", "registered-models/alias", version=version, **alias)
        assert (await east.call("GET", "registered-models/alias", **alias))["model_version"]["version"] == "1"
        await east.call("POST", "registered-models/alias", version="3", **alias)
        assert (await west.call("GET", "registered-models/alias", **alias))["model_version"]["version"] == "3"
        await east.call("DELETE", "registered-models/delete", name=name)
        await west.call("POST", "registered-models/create", name=name)  # not a false "already exists"

    async def check_tracking(self):
        east, west = self.east, self.west
        experiment = await east.call("POST", "experiments/create", name=next(self._names))
        run = {"run_id": (await west.call("POST", "runs/create", start_time=1, **experiment))["run"]["info"]["run_id"]}
        await east.call("POST", "runs/log-parameter", key="rate", value="1", **run)
        await west.call("POST", "runs/log-parameter", key="rate", value="2", error="INVALID_PARAMETER_VALUE", **run)
        await east.call("POST", "runs/delete", **run)
        assert (await west.call("GET", "runs/get", **run))["run"]["info"]["lifecycle_stage"] == "deleted"
        await east.call("POST", "runs/restore", **run)
        await west.call("POST", "runs/update", status="FINISHED", end_time=2, **run)  # not a false "is deleted"
        for step in (1, 2):  # the second search finds the ended run in a cache
            await east.call("POST", "runs/log-metric", key="loss", value=step, step=step, timestamp=step, **run)
            (listed,) = (await west.call("POST", "runs/search", experiment_ids=[experiment["experiment_id"]]))["runs"]
            assert [metric["value"] for metric in listed["data"]["metrics"]] == [step]
        await east.call("POST", "runs/log-metric", key="loss", value=9, step=9, timestamp=9, **run)
        await west.call("POST", "runs/log-metric", key="loss", value=3, step=3, timestamp=3, **run)
        assert (await east.call("GET", "runs/get", **run))["run"]["data"]["metrics"][0]["value"] == 9

    async def check_while_lagging(self):
        for check in (self.check_registry, self.check_tracking):
            await self.await_follower_reads()
            await check()


@pytest.fixture(params=[pytest.param("multipaxos", marks=pytest.mark.peers), "raft", "bodega"])
def protocol(request):
    return request.param


@pytest.fixture
async def deployment(tmp_path, protocol, monkeypatch):
    monkeypatch.setattr("replica.client.session.routing.AVOID_S", 0.5)
    monkeypatch.setattr("replica.client.session.routing.SURVEY_INTERVAL_MAX_S", 1.0)
    monkeypatch.setattr("replica.client.session.routing.LINEARIZABLE_SHARE", 1)  # load inflates the near round trip
    options = f"{LONG_ELECTION_TIMEOUTS},leader_region=east"
    async with (
        nodes(tmp_path, protocol__name=protocol, protocol__options=options) as cluster,
        contextlib.AsyncExitStack() as stack,
    ):
        members = (f"{replica}={'/'.join(cluster.members[replica])}@{region}" for replica, region in REGIONS.items())
        cluster.settings["members"] = ",".join(members)
        deployment = Deployment(cluster, stack)
        await deployment.start()
        await deployment.open_consoles()
        yield deployment


async def test_with_a_lagging_replica_before_and_after_a_switch(deployment, protocol):
    await deployment.check_while_lagging()
    model = await deployment.create_model()
    following = {"multipaxos": "bodega", "bodega": "raft", "raft": "multipaxos"}[protocol]
    switch = asyncio.create_task(
        asyncio.to_thread(synod, "protocol", "switch", following, "--endpoints", deployment.endpoint)
    )
    while not switch.done():
        await deployment.check_write(model)
        await deployment.check_read(model)
    await switch
    await deployment.check_while_lagging()


async def test_under_partitions(deployment):
    # The console leaves a replica that fails it, so each check meets a new partition.
    for replica, check in (
        (WEST, deployment.check_read),
        (WEST, deployment.check_write),
        (EAST, deployment.check_read),
    ):
        model = await deployment.create_model()
        await deployment.await_follower_reads()
        deployment.disturb(CUT, replica)
        await check(model)


async def test_across_a_compaction_that_the_follower_has_missed(deployment):
    model = await deployment.create_model()
    await deployment.await_follower_reads()
    deployment.disturb(CUT)
    await deployment.east.call("DELETE", "registered-models/delete-tag", name=model, key="stage")
    async with connect_async(deployment.endpoint, timeout_s=60) as store:
        await store.put("after", "the tombstone")
        revision = state_of(await deployment.cluster.leader()).revision
        await store.compact(revision)
    assert state_of(deployment.cluster.running[WEST]).revision < revision
    await deployment.west.set_stage(model, "old")
    assert await deployment.east.stage(model) == "old"
    await deployment.await_follower_reads()
    await deployment.check_read(model)


async def test_across_a_restore_at_the_same_addresses(deployment, tmp_path):
    cluster, model = deployment.cluster, await deployment.create_model()
    await asyncio.to_thread(synod, "backup", tmp_path / "backup", "--endpoints", deployment.endpoint)
    await deployment.await_follower_reads()
    await deployment.check_read(model)
    await cluster.stop()
    cluster.root, cluster.settings["cluster"] = tmp_path / "restored", "restored"
    for replica in REGIONS:
        format_data_directory(cluster.config(replica, bootstrap=True), backup=tmp_path / "backup")
    await deployment.start()
    # A console of the original cluster must not answer from what it has cached.
    with pytest.raises(AssertionError, match="restored"):
        await deployment.west.stage(model)
    assert await deployment.west.stage(model) == "old"  # it has connected again
    await deployment.open_consoles()
    await deployment.await_follower_reads()
    assert await deployment.west.stage(model) == "old"
    await deployment.check_registry()


async def test_a_planted_stale_read_is_detected(deployment, monkeypatch):
    reads = deployment.cluster.running[WEST].engine.sessions.reads
    monkeypatch.setattr(reads, "_submit", lambda pending, _mode: (reads.answer(pending), pending.stream.wake()))
    monkeypatch.setattr("replica.node.clients.local_reads.LocalReads.available", True)
    monkeypatch.setattr("replica.client.session.routing.FALLBACK_MIN_S", TIMEOUT_S)
    await deployment.east.call("POST", "registered-models/create", name="model")
    await deployment.east.set_stage("model", "old")
    await deployment.cluster.converge()
    await deployment.await_follower_reads()
    monkeypatch.setattr("replica.client.session.routing.ReadRouter._check_nearby", lambda _router: asyncio.sleep(0))
    deployment.disturb(CUT)
    with pytest.raises(AssertionError, match="stale read"):
        await deployment.check_read("model")
