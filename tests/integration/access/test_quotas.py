"""Quotas and usage on a cluster: commands, rights, both APIs, teams, backups, and the last release."""

import asyncio
import json
from functools import partial
from itertools import count
from pathlib import Path

import pytest
from prometheus_client import generate_latest

from deploy import Cluster
from replica.access.passwords import password_token
from replica.access.teams import team_keys, team_prefix
from replica.backup.restore import restore_embedded, restore_replica
from replica.client import Quota, QuotaExceeded, Unsupported, connect, connect_async
from replica.kv.quotas import allowance_bytes
from replica.rpc import Channel, RpcError, Status
from replica.storage.data_directory import read_identity
from replica.storage.snapshots.backup import BackupError, BackupReader
from replica.wire.etcd import rpc_pb2 as pb
from synod import AsyncMetadata, Metadata
from synod.metadata.backend import Backend
from synod.metadata.maintenance.check import check
from synod.metadata.runs.lifecycle.trash import set_run_deleted
from tests.integration.access.support import add_team, console_client
from tests.integration.backup.backup_support import synod, url_of
from tests.support.etcd import call
from tests.support.nodes import eventually, free_addresses, nodes, shared_nodes, state_of
from tests.support.releases import PREVIOUS, released_sources, using_release
from tests.support.trainings import Workstation, wait_until

pytestmark = pytest.mark.heavy

SAMPLE = Path(__file__).parents[2] / "formats" / "backup-6.synod"
"""Has the key ``a/1`` with a value of 57 bytes, and quotas of 100 bytes for ``a/`` and 1,000 for the whole store."""


@pytest.fixture
async def cluster(tmp_path):
    async with nodes(tmp_path / "cluster", etcd__enabled=True) as started:
        await started.start()
        await started.ready()
        yield started


@pytest.fixture
async def store(cluster):
    async with connect_async(url_of(cluster), timeout_s=60) as connected:
        yield connected


@pytest.fixture
def command(cluster):
    async def run(words, *more, status=0):
        return await synod(*words.split(), *more, "--endpoints", url_of(cluster), "--timeout", 60, status=status)

    return run


async def test_the_commands_set_show_and_remove_quotas(store, command):
    await command("team add vision")
    await store.put_many({"app/a/1": b"x" * 93, "app/b/1": b"x" * 43, "app/c": b"x" * 5})
    await store.put("app/a/1", b"x" * 493)
    assert (await command("quota list")).stdout == "no quotas\n"
    assert (await command("quota set 1KB --prefix app/a/")).stdout == "app/a/: 500 B of 1000 B used\n"
    assert "exceeds this quota already" in (await command("quota set 0 --prefix app/c")).stderr
    await command("quota set 1.5GiB --team vision")
    await command("quota set 1TB --all")
    assert [line.split() for line in (await command("usage app/")).stdout.splitlines()] == [
        line.split()
        for line in (
            "PREFIX  KEYS  LIVE   HISTORY  QUOTA   FULL",
            "app/    3     560 B  100 B    -       -",
            "app/a/  1     500 B  100 B    1000 B  50%",
            "app/b/  1     50 B   0 B      -       -",
            "app/c   1     10 B   0 B      0 B     100%",
        )
    ]
    refused = await command("put app/a/2", "x" * 500, status=5)
    assert "the quota of 1000 bytes for 'app/a/'" in refused.stderr
    await command("quota remove --prefix app/a/")
    await command("put app/a/2", "x" * 500)
    limits = {each["prefix"]: each["limit_bytes"] for each in json.loads((await command("quota list --json")).stdout)}
    assert limits == {"": 10**12, "app/c": 0, "teams/vision/": 3 << 29}
    for words in ("quota remove --prefix app/a/", "quota set 1GB --team visoin"):
        await command(words, status=3)
    for words in (
        "quota set 10 --all",
        "quota set 1GB",
        "quota set 1GB --all --team vision",
        "quota set 1GB --prefix=",
    ):
        await command(words, status=2)
    await command("quota set 0 --all")
    await command("team remove vision --yes")
    assert [quota.prefix for quota in await store.quotas()] == [b"", b"app/c"]


async def test_a_user_sees_only_what_it_may_read_and_logs_in_under_a_full_quota(store, command):
    await add_team(store, "ours", "ada")
    await add_team(store, "theirs")
    await store.put("teams/theirs/secret/1", b"x" * 1000)
    for prefix in ("teams/ours/", "teams/theirs/", "teams/", ""):
        await store.set_quota(prefix, 0)
    await store.auth.add_user("root", "secret")
    await store.auth.grant_role("root", "root")
    await store.auth.enable()
    async with connect_async(store.url, user="ada", password="secret", timeout_s=60) as member:
        token = await member.auth.login()

    def ada(words, status=0):
        return command(words, "--token", token, status=status)

    rows = json.loads((await ada("usage --depth 3 --json")).stdout)
    assert [(row["prefix"], row["is_partial"], row["quota"] is not None) for row in rows] == [
        ("", True, False),
        ("teams/", True, False),
        ("teams/ours/", False, True),
        ("teams/ours/md/", False, False),
    ]
    assert {row["live_bytes"] for row in rows} == {rows[2]["quota"]["used_bytes"]}
    assert [each["prefix"] for each in json.loads((await ada("quota list --json")).stdout)] == ["teams/ours/"]
    for words in ("usage teams/theirs/", "quota set 1GB --team ours", "quota remove --team ours"):
        await ada(words, status=5)
    await command("quota remove --all --token", password_token("root", "secret"))


async def test_every_replica_refuses_etcds_writes_by_name_and_exports_the_quota(cluster, store):
    await store.set_quota("a/", 100)
    await store.put("a/1", b"x" * 87)
    put = pb.PutRequest(key=b"a/2", value=b"x" * 50)
    nested = pb.TxnRequest(success=[pb.RequestOp(request_txn=pb.TxnRequest(success=[pb.RequestOp(request_put=put)]))])
    for replica, node in cluster.running.items():
        async with Channel(cluster.members[replica][1]) as channel:
            for method, request, response in (("KV/Put", put, pb.PutResponse), ("KV/Txn", nested, pb.TxnResponse)):
                with pytest.raises(
                    RpcError, match="database space exceeded: the quota of 100 bytes for 'a/'"
                ) as raised:
                    await call(channel, method, request, response)
                assert raised.value.status is Status.RESOURCE_EXHAUSTED
        series = (b'synod_quota_used_bytes{prefix="a/"} 90.0', b'synod_quota_limit_bytes{prefix="a/"} 100.0')
        scrape = partial(generate_latest, node.engine.metrics.registry)
        await eventually(lambda scrape=scrape, series=series: all(each in scrape() for each in series), "the metrics")
    swap = [pb.RequestOp(request_put=put), pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"a/1"))]
    async with Channel(cluster.members[1][1]) as channel:
        await call(channel, "KV/Txn", pb.TxnRequest(success=swap), pb.TxnResponse)
    assert await store.quotas() == [Quota(b"a/", 100, 53)]
    await cluster.converge()


async def test_mlflows_clients_get_a_status_at_which_they_show_the_message(store, tmp_path):
    await AsyncMetadata(store).open()
    await store.set_quota("md/", 0)
    async with console_client(store.url, tmp_path / "files") as console:
        response = await console.post("/api/2.0/mlflow/experiments/create", json={"name": "new"})
    assert (response.status_code, "the quota of 0 bytes for 'md/'" in response.text) == (400, True)


async def test_a_new_leader_finishes_the_count_and_a_new_member_gets_it_in_a_snapshot(cluster, store, command):
    await store.put_many({b"a/%05d" % number: b"xyz" for number in range(5000)})
    leader = await cluster.leader()
    leader.engine.duties._is_counting_quotas = True  # it never gets to it
    setting = asyncio.ensure_future(store.set_quota("a/", 50_000))
    await eventually(lambda: state_of(leader).history.quotas.next_to_count, "the first page")
    await cluster.stop(leader.engine.config.replica)
    assert await setting == Quota(b"a/", 50_000, 50_000)
    await cluster.start(leader.engine.config.replica)
    await cluster.ready()
    for node in cluster.running.values():
        await node.snapshots.take()
    peer, client = free_addresses(2)
    newcomer = await cluster.join(4, peer, client)
    await command("member add --peer", peer, "--client", client)
    with pytest.raises(QuotaExceeded):
        await store.put("a/", "")
    await cluster.converge()
    assert newcomer.engine.driver.manifest.snapshot
    assert state_of(newcomer).history.quotas.records[b"a/"].used_bytes == 50_000
    assert [(row.keys, row.live_bytes) for row in await store.usage("a/")] == [(5000, 50_000)]


async def test_a_backup_keeps_quotas_in_a_format_of_its_own(tmp_path):
    async with nodes(tmp_path, 1) as cluster:
        restore_replica(SAMPLE, cluster.config(1))
        await cluster.start()
        async with connect_async(url_of(cluster), timeout_s=60) as store:
            assert await store.quotas() == [Quota(b"", 1000, 60), Quota(b"a/", 100, 60)]
            with pytest.raises(QuotaExceeded, match="for 'a/'"):
                await store.put("a/2", b"x" * 38)
            await synod("backup", tmp_path / "with", "--endpoints", url_of(cluster))
            assert [await store.remove_quota(prefix) for prefix in ("", "a/")] == [True, True]
            await synod("backup", tmp_path / "without", "--endpoints", url_of(cluster))
    with (
        BackupReader(SAMPLE) as sample,
        BackupReader(tmp_path / "with") as new,
        BackupReader(tmp_path / "without") as old,
    ):
        assert (new.header.version, new.header.records, old.header.version) == (6, sample.header.records, 1)


def test_an_embedded_store_has_quotas_only_from_a_backup_and_then_locks_the_last_release_out(tmp_path):
    with connect(f"file:{tmp_path}/new") as store:
        store.put("a/1", "x")
        assert [(row.prefix, row.live_bytes) for row in store.usage()] == [(b"", 4), (b"a/", 4)]
        with pytest.raises(Unsupported, match="needs feature level 10"):
            store.set_quota("", 1)
    restore_embedded(SAMPLE, f"file:{tmp_path}/restored")
    assert read_identity(tmp_path / "restored").format >= 14
    with connect(f"file:{tmp_path}/restored") as store:
        assert store.remove_quota("a/")
        with pytest.raises(QuotaExceeded, match="the whole store"):
            store.put("a/2", b"x" * 1000)


@pytest.mark.parametrize("protocol", ["epaxos", "abd"])
async def test_a_protocol_without_a_total_order_refuses_them(tmp_path, protocol):
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        with pytest.raises(BackupError, match="would drop the backup's leases, users or quotas"):
            restore_replica(SAMPLE, cluster.config(1))
        await cluster.start()
        await cluster.ready()
        await eventually(lambda: all(node.engine.features.level >= 10 for node in cluster.running.values()), "level 10")
        async with connect_async(url_of(cluster), timeout_s=60) as store:
            for request in (partial(store.set_quota, "", 1), store.quotas, store.usage):
                with pytest.raises(Unsupported, match="needs one revision for all keys"):
                    await request()


TRAINING = """
    pathlib.Path("weights").write_text("weights")
    with synod.start_run(sys.argv[0]) as run:
        say(run.id)
        input()
        for step in range(2000):
            run.log_metrics({"loss": 1 / (step + 1)}, step=step)
        run.log_model("weights", name="net")
        say("logged")
        input()
"""


@pytest.fixture
def workstation(tmp_path):
    with shared_nodes(tmp_path / "cluster") as endpoints:
        opened = Workstation(tmp_path, endpoints)
        yield opened
        opened.close()


def flood(store, prefix):
    """Fill a quota to its last bytes."""
    keys = (f"{prefix}{number}" for number in count())
    for size in (10_000, 500, 0):
        with pytest.raises(QuotaExceeded) as raised:
            store.put_many([(next(keys), b"x" * size) for _ in range(200)])
        assert raised.value.not_written


def steps_of(md, run):
    return [point.step for point in md.metric(run, "loss")]


@pytest.mark.parametrize("release", [None, pytest.param(PREVIOUS, marks=pytest.mark.slow)], ids=["this", "last"])
def test_a_team_floods_its_quota_while_another_trains_and_a_third_holds_locks(workstation, tmp_path, release):
    """The flooding team's training runs ``release``."""
    store, teams = workstation.store, ("flood", "train", "lock")
    for team in teams:
        store.call(lambda inner, team=team: add_team(inner, team))
        store.set_quota(team_keys(team), 1_000_000)
    flooding, other = (Metadata(store, prefix=team_prefix(team)) for team in teams[:2])
    flooding.define_type("Old", kind="execution")
    old = []
    for _ in range(4):
        with flooding.execution("Old") as run:
            for step in range(3000):
                run.log_metrics({"a": 1 / (step + 1), "b": 1 / (step + 2)}, step=step)
        old.append(run.id)
    sources = {"PYTHONPATH": str(released_sources(tmp_path / "release", release))} if release else {}
    starved, healthy = (
        workstation.start(TRAINING, SYNOD_PREFIX="flood", **sources),
        workstation.start(TRAINING, SYNOD_PREFIX="train"),
    )
    runs = [int(training.read_line()) for training in (starved, healthy)]

    with store.lock("held", prefix=team_keys("lock"), ttl_s=30) as held:
        flood(store, team_keys("flood"))
        for training in (starved, healthy):
            training.resume()
        for number in range(5):
            with store.lock(f"short-{number}", prefix=team_keys("lock")):
                flood(store, f"{team_keys('flood')}{number}/")
        assert [training.read_line() for training in (starved, healthy)] == ["logged", "logged"]
        healthy.resume()
        healthy.succeeds()
        assert (steps_of(other, runs[1]), "cannot be written" in healthy.stderr) == (list(range(2000)), False)
        wait_until(lambda: "the quota of 1000000 bytes for 'teams/flood/'" in starved.stderr, "the warning")
        assert (steps_of(flooding, runs[0]), flooding.get(runs[0]).state) == ([], "RUNNING")

        store.call(lambda inner: set_run_deleted(Backend(inner, prefix=team_prefix("flood")), old[0], deleted=True))
        assert 1_000_000 < store.quotas()[0].used_bytes <= 1_000_000 + allowance_bytes(1_000_000)
        assert old[0] in flooding.gc(grace_s=0).deleted
        for run in old[1:]:
            flooding.delete(run)
        wait_until(lambda: steps_of(flooding, runs[0]) == list(range(2000)), "the spooled points")
        starved.resume()
        starved.succeeds()
        held.check()
    assert (flooding.get(runs[0]).state, len(flooding.versions("net"))) == ("COMPLETE", 1)
    assert not store.call(partial(check, prefix=team_prefix("flood"))).faults


def test_trainings_that_start_or_end_under_a_full_quota_are_synced_later(workstation):
    training = workstation.start("""
        pathlib.Path("weights").write_text("weights")
        for name in ("ends", "starts"):
            with synod.start_run(name, ttl_s=2, exit_timeout_s=0.5) as run:
                synod.connect().set_quota("", 0)
                for step in range(10):
                    run.log_metrics({"loss": step}, step=step)
                run.log_model("weights", name="net")
    """)
    training.succeeds()
    assert "for the whole store" in training.stderr
    wait_until(lambda: not workstation.store.leases(), "the leases expire")
    workstation.store.remove_quota("")
    workstation.command("md", "sync")
    for name in ("ends", "starts"):
        run = workstation.md.lookup(f"synod.run:{name}")
        assert (run.state, workstation.steps(run.id)) == ("COMPLETE", list(range(10)))
    assert len(workstation.md.versions("net")) == 2


def test_every_kind_of_deletion_works_above_a_lowered_quota(workstation):
    workstation.start("""
        pathlib.Path("weights").write_text("weights")
        for name in ("a", "b", "c", "killed"):
            run = synod.start_run(name, experiment="sweep" if name in "ab" else "other", ttl_s=1)
            for step in range(3):
                run.log_metrics({"loss": step}, step=step)
                run.log_model("weights", name=f"net-{name}", step=step)
                run.log_artifact("weights", name=f"checkpoint-{step}")
            run.flush() if name == "killed" else run.finish()
        os._exit(0)
    """).succeeds()
    md, store = workstation.md, workstation.store
    md.alias("net-a@best", md.resolve("net-a@1").id)
    wait_until(lambda: not store.leases(), "the lease expires")
    before = store.set_quota("", 0).used_bytes
    md.alias("net-a@best", None)
    md.archive("net-a@1")
    md.purge("net-a@1")
    assert md.prune("synod.run:c", 1, pattern="checkpoint-*").deleted
    assert md.delete("synod.experiment:sweep", cascade=True).deleted
    assert md.delete("synod.run:killed", cascade=True).deleted
    assert not md.gc(grace_s=0).errors
    with pytest.raises(QuotaExceeded):
        md.define_type("New", kind="artifact")
    assert store.quotas()[0].used_bytes <= before + allowance_bytes(0)
    workstation.check()


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_they_are_refused_during_a_rolling_upgrade_and_then_count_what_both_releases_wrote(tmp_path):
    cluster = Cluster.create(tmp_path / "cluster", base_port=0)
    try:
        with using_release(released_sources(tmp_path, PREVIOUS)):
            cluster.up()
        with connect(",".join(cluster.endpoints), timeout_s=60) as store:
            for replica in (1, 2, 3):
                store.put_many({b"a/%d%04d" % (replica, number): b"xyz" for number in range(1000)})
                with pytest.raises(Unsupported):
                    store.set_quota("a/", 30_000)
                cluster.restart(replica)
            wait_until(lambda: store.auth.whoami().feature_level >= 10, "feature level 10")
            assert store.set_quota("a/", 30_000) == Quota(b"a/", 30_000, 30_000)
            for replica in (1, 2, 3):
                cluster.restart(replica)
                with pytest.raises(QuotaExceeded):
                    store.put("a/", "")
        assert "all replicas hold the same" in asyncio.run(synod("verify", "--endpoints", store.url)).stdout
    finally:
        cluster.down()
