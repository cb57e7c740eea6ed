"""Protocol switches on real processes under load, with ``kill -9`` at the steps of a switch."""

import asyncio
import random

import pytest

from bench.load.increments import audit
from deploy import Cluster
from deploy.administration import admin
from deploy.administration.members import Members
from replica.client import connect_async
from replica.verification import Verdict, check
from tests.faults.kill_keyed_support import WORKERS, Load
from tests.faults.watch_kill_support import FIRST_WRITE, LAST_KEY, follow
from tests.support.load import IncrementClient
from tests.support.nodes import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

PROGRESS = 100
TIMEOUT_S = 120.0

# The protocol and its options; which replicas are killed; and the line in the first victim's log that triggers it.
TOUR = [
    ("raft", {"lease_s": 0.3}, "coordinator", "epoch sealed"),
    ("mencius", {}, "other", "epoch sealed"),
    ("sdpaxos", {}, "coordinator", "snapshot taken"),
    ("pigpaxos", {"relay_groups": 1}, "all", "epoch sealed"),
    ("bodega", {}, "other", "protocol switched"),
    ("fpaxos", {"q2": 1}, "", ""),
    ("fpaxos", {"q2": 0}, "other", "protocol switched"),
    ("mencius", {}, "coordinator", "protocol switched"),
    ("raft", {}, "coordinator", "epoch sealed"),
    ("multipaxos", {}, "", ""),
]


@pytest.fixture
def cluster(tmp_path, replicas):
    found = Cluster.create(tmp_path / "cluster", replicas=replicas, base_port=0)
    try:
        found.up(timeout_s=TIMEOUT_S)
        yield found
    finally:
        found.down(timeout_s=5.0)


def members(cluster):
    """Return a client by endpoints, so that the replicas' configuration files keep naming the first protocol."""
    return Members(cluster.endpoints)


async def progress(load, tasks):
    target = load.acknowledged + PROGRESS
    await eventually(lambda: load.acknowledged >= target or any(task.done() for task in tasks), "progress", TIMEOUT_S)
    for task in tasks:
        assert not task.done(), task.result()


async def switch_and_kill(cluster, name, options, whom, trigger):
    """Switch, kill the victims as soon as the first of them logs ``trigger``, and restart them."""
    coordinator, _ = await asyncio.to_thread(members(cluster).coordinator, timeout_s=TIMEOUT_S)
    others = [each.replica for each in cluster.layout.replicas if each.replica != coordinator]
    victims = {"": [], "coordinator": [coordinator], "other": others[:1], "all": [coordinator, *others]}[whom]
    with (cluster.folder / f"replica-{(victims or others)[0]}" / "log").open() as log:
        log.read()
        switching = asyncio.create_task(asyncio.to_thread(members(cluster).switch_protocol, name, options))
        written = ""
        async with asyncio.timeout(TIMEOUT_S):
            while trigger not in (written := written + log.read()):
                if switching.done():
                    switching.result()
                    trigger = "protocol switched"  # a slow victim has installed a snapshot instead of sealing
                await asyncio.sleep(0.001)
    for victim in victims:
        cluster.kill(victim)
    if whom != "all":
        await asyncio.wait([switching])
    for victim in victims:
        await asyncio.to_thread(cluster.start, victim, wait=False)
    done = await switching
    assert (done.protocol, done.changed) == (name, True)
    await asyncio.to_thread(cluster.wait_ready, timeout_s=TIMEOUT_S)
    await all_in_epoch(cluster, done.epoch)


async def all_in_epoch(cluster, epoch):
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            if all(each.epoch == epoch and each.ready for each in await asyncio.to_thread(cluster.status)):
                return
            await asyncio.sleep(0.1)


async def under_load(cluster, steps):
    """Await each of ``steps`` under load, with a watch and a lock that must survive them."""
    load, seen = Load(cluster, 1), {}
    endpoints = ",".join(cluster.endpoints)
    async with (
        connect_async(endpoints, timeout_s=TIMEOUT_S) as store,
        connect_async(endpoints, timeout_s=TIMEOUT_S) as rival,
        store.lock("job", ttl_s=60) as lock,
    ):
        token = lock.token
        watcher = asyncio.create_task(follow(rival, seen, random.Random(1)))
        workers = [asyncio.create_task(load.work(number)) for number in range(WORKERS)]
        for step in steps:
            await progress(load, [watcher, *workers])
            await step()
        await progress(load, [watcher, *workers])
        load.stopping = True
        await asyncio.gather(*workers)
        assert (lock.held, lock.token) == (True, token)
        assert (await store.transaction([lock.condition], [])).succeeded
        last = (await store.put(LAST_KEY, b"")).revision
        await watcher
    assert sorted(seen) == list(range(FIRST_WRITE, last + 1))
    await load.end()
    assert not load.torn
    report = check(load.recorder.history())
    assert report.verdict is Verdict.OK, report.explanation


def run_and_verify(cluster, steps):
    with IncrementClient(cluster, "load", in_flight=8, timeout_s=TIMEOUT_S) as client:
        client.wait_acknowledged(50)
        asyncio.run(under_load(cluster, steps))
        outcome = client.finish()
    assert not outcome.unknown
    assert not outcome.refused

    async def read_back():
        async with connect_async(",".join(cluster.endpoints)) as store:
            found = await audit(store, [outcome])
            assert found.clean, found

    asyncio.run(read_back())
    assert not admin.verify(members(cluster).coordinator()[1]).differ
    for log in cluster.folder.glob("replica-*/log"):
        assert not [line for line in log.read_text().splitlines() if "Traceback" in line or "not decode" in line]


@pytest.mark.parametrize("replicas", [pytest.param(3, marks=pytest.mark.peers), 5])
def test_a_tour_of_all_protocols_with_kills_during_the_switches_loses_nothing(cluster):
    run_and_verify(cluster, [lambda stop=stop: switch_and_kill(cluster, *stop) for stop in TOUR])
    assert {(each.protocol, each.epoch) for each in cluster.status()} == {("multipaxos", 1 + len(TOUR))}


@pytest.mark.parametrize("replicas", [3])
def test_a_replica_that_was_down_over_several_switches_returns_and_is_needed(cluster):
    def step(function, *arguments):
        return lambda: asyncio.to_thread(function, *arguments)

    switches = [step(members(cluster).switch_protocol, name) for name in ("mencius", "sdpaxos", "pigpaxos", "raft")]
    returns = [step(cluster.start, 3), lambda: all_in_epoch(cluster, 5), step(cluster.kill, 1), step(cluster.start, 1)]
    run_and_verify(cluster, [step(cluster.kill, 3), *switches, *returns])
    assert cluster.layout.protocol == "multipaxos"
    assert {each.protocol for each in cluster.status()} == {"raft"}
