"""The replicated retention policy: who can turn it on, and what a store without one reports."""

import asyncio
import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from replica.client import StorageFull, connect, connect_async
from replica.kv import operations as kv
from replica.kv.retention import Retention
from replica.node.leader.revision_samples import NAME
from replica.storage.disk.space import SpaceGuard
from synod import start_run
from synod.cli import main
from synod.metadata import Metadata, NotFound
from tests.support.nodes import eventually, nodes, shared_nodes, state_of

pytestmark = pytest.mark.heavy


def endpoints(cluster):
    return ",".join(cluster.members[replica][1] for replica in cluster.running)


async def synod(cluster, *arguments):
    result = await asyncio.to_thread(CliRunner().invoke, main, [*arguments, "--endpoints", endpoints(cluster)])
    return result.exit_code, result.output


async def kept_s(cluster):
    await cluster.converge()
    return {node.engine.duties.compaction_policy().keep_s for node in cluster.running.values()}


async def put(cluster, key="k", value="v", times=1):
    async with connect_async(endpoints(cluster), timeout_s=60) as store:
        return [(await store.put(key, value)).revision for _ in range(times)][-1]


async def test_a_new_store_records_its_policy_and_a_configured_bound_or_a_command_overrides_it(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start(compaction__initial_keep_s=3600, etcd__enabled=True)
        await put(cluster)
        assert await kept_s(cluster) == {3600}
        assert "automatic compaction keeps the last 3,600 s" in (await synod(cluster, "status"))[1]
        await cluster.stop(3)
        await cluster.start(3, compaction__keep_s=60)
        assert await kept_s(cluster) == {3600, 60}
        assert (await synod(cluster, "retention", "off"))[0] == 0
        await cluster.stop(1, 2, 3)
        await cluster.start(compaction__initial_keep_s=3600)
        await put(cluster)
        assert await kept_s(cluster) == {0}


async def test_an_existing_store_reports_its_reclaimable_space_and_is_compacted_only_on_request(tmp_path, monkeypatch):
    monkeypatch.setattr("replica.node.administration.retention.SCAN_WAIT_S", 60)
    async with nodes(tmp_path, 1, compaction__every_s=0.02) as cluster:
        await cluster.start()
        await put(cluster, value=bytes(1 << 19), times=5)
        await cluster.stop(1)
        await cluster.start(compaction__initial_keep_s=0.01)
        node = await cluster.leader()
        node.engine.propose_system([Retention(0.01, initial=True).to_put()])  # as a leader that lags would
        await put(cluster, "md/layout", "2")
        assert await kept_s(cluster) == {0}
        assert "would reclaim about 2 MiB" in (await synod(cluster, "status", "--timeout", "60"))[1]

        status, output = await synod(cluster, "retention", "on", "--keep-revisions", "1")
        assert (status, state_of(node).compacted) == (1, 0)
        assert "synod md upgrade" in output
        assert (await synod(cluster, "retention", "on", "--keep-s", "inf", "--force"))[0] == 1
        assert (await synod(cluster, "retention", "on", "--keep-revisions", "1", "--force"))[0] == 0
        await eventually(lambda: state_of(node).compacted == state_of(node).revision - 1, "a compaction")


def test_compaction_is_refused_while_a_store_under_any_prefix_would_lose_its_history(tmp_path):
    url = f"file:{tmp_path / 'store'}"
    with connect(url) as store:
        for prefix in ("md/", "vision/"):
            Metadata(store, prefix=prefix).define_type("Model")
        store.put("vision/layout", "2")
    refused = CliRunner().invoke(main, ["retention", "on", "--endpoints", url])
    assert refused.exit_code == 1
    assert "under 'vision/';" in refused.output
    assert CliRunner().invoke(main, ["md", "upgrade", "--endpoints", url, "--prefix", "vision/"]).exit_code == 0
    assert CliRunner().invoke(main, ["retention", "on", "--endpoints", url]).exit_code == 0


async def test_a_store_that_imports_another_loses_its_initial_policy(tmp_path):
    async with nodes(tmp_path, 1, compaction__initial_keep_s=3600) as cluster:
        await cluster.start()
        async with await cluster.session() as session:
            assert await kept_s(cluster) == {3600}
            await session.run(kv.BeginImport(b"source", 100))
        assert await kept_s(cluster) == {0}


async def test_revisions_age_while_the_replica_is_stopped(tmp_path):
    async with nodes(tmp_path, 1, compaction__initial_keep_s=3600, compaction__every_s=0.02) as cluster:
        await cluster.start()
        revision, samples = await put(cluster, times=3), Path(cluster.config(1).data) / NAME
        await eventually(lambda: samples.exists() and json.loads(samples.read_text())[-1][1] == revision, "a sample")
        assert state_of(cluster.running[1]).compacted == 0
        await cluster.stop(1)
        samples.write_text(json.dumps([(at - 3601, sampled) for at, sampled in json.loads(samples.read_text())]))
        await cluster.start()
        await put(cluster)
        await eventually(lambda: state_of(cluster.running[1]).compacted == revision, "a compaction")


def test_a_nearly_full_store_deletes_a_run_and_spools_a_new_one(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    with shared_nodes(tmp_path, 1) as address, connect(address, timeout_s=60) as store:
        md = Metadata(store)
        with start_run(endpoints=address) as old:
            old.log_metrics({"loss": 1.0})
        with monkeypatch.context() as full:
            full.setattr(SpaceGuard, "nearly_full", lambda _, removing=False: None if removing else "the disk is full")
            with pytest.raises(StorageFull):
                md.tag(old.id, {"a": "b"})
            new = start_run(endpoints=address)
            new.log_metrics({"loss": 2.0})
            md.delete(old.id)
        new.finish()
        with pytest.raises(NotFound):
            md.get(old.id)
        assert [point.value for point in md.metric(new.id, "loss")] == [2.0]


def test_retention_is_turned_on_in_a_file_store_but_creates_none(tmp_path):
    target = ["--endpoints", f"file:{tmp_path}/store"]
    assert "there is no store" in CliRunner().invoke(main, ["retention", "on", *target]).output
    for command in (["put", "k", "v"], ["retention", "on", "--keep-s", "90"], ["status"]):
        result = CliRunner().invoke(main, [*command, *target])
        assert result.exit_code == 0, result.output
    assert "keeps the last 90 s" in result.output
