"""Tests that a new member is told the cluster's settings, and that one with unsafe settings is refused."""

import shlex

import pytest

from deploy.security.certificates import CertificateAuthority
from replica.client import Unauthenticated, connect_async
from replica.gateways import make_gateway
from replica.node.clients.access import hash_token
from replica.node.replica import Replica
from synod.cli.serve import read_config, serve
from tests.integration.backup.backup_support import synod, url_of
from tests.support.marks import slow
from tests.support.nodes import eventually, free_addresses, nodes, quiet_logger

pytestmark = pytest.mark.heavy


@pytest.fixture
def tokens(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_TOKEN", "secret")
    file = tmp_path / "my tokens.toml"
    file.write_text(f'[[tokens]]\nname = "ops"\nsha256 = "{hash_token("secret")}"\nrole = "admin"\n')
    return str(file)


async def start_from(cluster, words):
    config = read_config(serve.make_context("serve", list(words)).params)
    node = Replica(config, quiet_logger(config.replica), make_gateway)
    await node.start()
    cluster.running[config.replica] = node
    return config


@pytest.mark.parametrize("protocol", ["raft", slow("abd")])
async def test_the_join_command_has_the_settings_and_a_weaker_member_is_refused(
    tmp_path, tokens, monkeypatch, protocol
):
    authority = CertificateAuthority(tmp_path / "ca")
    first, second = (authority.replica(replica, ["127.0.0.1"]) for replica in (1, 2))
    settings = {"cluster": "my lab", "protocol.name": protocol, "security.tokens": tokens, "etcd.hosts": ["a", "b"]}
    for name in ("certificate", "key", "authority"):
        settings |= {f"security.{listener}.{name}": str(getattr(first, name)) for listener in ("peer", "client")}
        monkeypatch.setenv(f"SYNOD_TLS_{name.upper()}", str(getattr(authority.client("ops"), name)))
    async with nodes(tmp_path, 1, **settings) as cluster:
        await cluster.start()
        await cluster.ready()
        monkeypatch.setenv("SYNOD_ENDPOINTS", url_of(cluster))
        peer, client = free_addresses(2)
        add = ("member", "add", "--peer", peer, "--client", client)
        words = shlex.split((await synod(*add, status=1)).stderr.partition("synod serve ")[2])
        for dropped in ("security.tokens", "security.client.authority"):
            await start_from(cluster, [*words, "--set", f"{dropped}="])
            assert f"weaker security than the cluster: set {dropped} there" in (await synod(*add, status=1)).stderr
            assert cluster.running[2].engine.state.progress == 0
            await cluster.stop(2)
        config = await start_from(cluster, words)
        assert (config.security.peer.key, config.etcd.hosts) == (str(second.key), ["a", "b"])
        assert "there are 2" in (await synod(*add)).stdout


async def test_tokens_are_turned_on_one_member_at_a_time(tmp_path, tokens):
    async with nodes(tmp_path, 2, protocol__name="raft") as cluster:
        await cluster.start()
        await cluster.ready()
        for replica in cluster.members:
            await cluster.stop(replica)
            await cluster.start(replica, security__tokens=tokens)
            async with connect_async(url_of(cluster), token="secret", timeout_s=30) as store:
                await store.put("key", "needs both members")


@pytest.mark.parametrize(
    ("protocol", "first", "second", "difference"),
    [("fpaxos", "q1=2,q2=1", "q1=1,q2=2", "q1=1, not 2"), ("raft", "lease_s=0.1", "", "lease_s=0.0, not 0.1")],
)
async def test_founders_with_other_quorums_or_leases_are_refused(tmp_path, protocol, first, second, difference):
    async with nodes(tmp_path, 2, protocol__name=protocol) as cluster:
        await cluster.start(1, protocol__options=first)
        await cluster.start(2, protocol__options=second)
        node = cluster.running[1]
        await eventually(lambda: difference in str(node.links.transport.peers()[2]), "the refusal")
        assert not node.disk.storage.log.admitted
        await cluster.stop(2)
        await cluster.start(2, protocol__options=f"{first},heartbeat_s=0.04", data=str(tmp_path / "again"))
        await eventually(lambda: node.disk.storage.log.admitted, "admission despite other timers")


async def test_a_token_of_the_cluster_adds_a_member_that_knows_only_its_token_file(tmp_path, tokens, monkeypatch):
    async with nodes(tmp_path, 1, security__tokens=tokens) as cluster:
        await cluster.start()
        await cluster.ready()
        monkeypatch.setenv("SYNOD_ENDPOINTS", url_of(cluster))
        monkeypatch.setenv("SYNOD_TOKEN", (await synod("token", "--name", "ada", "--role", "admin")).stdout.strip())
        peer, client = free_addresses(2)
        add = ("member", "add", "--peer", peer, "--client", client)
        await start_from(cluster, shlex.split((await synod(*add, status=1)).stderr.partition("synod serve ")[2]))
        assert "nothing was changed" in (await synod(*add, "--id", "7", "--timeout", "1", status=1)).stderr
        assert "replica 2 is a member" in (await synod(*add, "--timeout", "10")).stdout


async def test_a_wrong_token_is_not_reported_as_an_outage_while_a_replica_is_down(tmp_path, tokens):
    async with nodes(tmp_path, security__tokens=tokens) as cluster:
        await cluster.start()
        await cluster.ready()
        endpoints = url_of(cluster)
        await cluster.stop(3)
        async with connect_async(endpoints, token="wrong", timeout_s=10) as store:
            with pytest.raises(Unauthenticated):
                await store.get("key")


async def test_a_token_of_the_cluster_replaces_a_member_at_the_same_addresses(tmp_path, tokens, monkeypatch):
    async with nodes(tmp_path, security__tokens=tokens) as cluster:
        await cluster.start()
        await cluster.ready()
        monkeypatch.setenv("SYNOD_ENDPOINTS", url_of(cluster))
        monkeypatch.setenv("SYNOD_TOKEN", (await synod("token", "--name", "ada", "--role", "admin")).stdout.strip())
        await cluster.stop(3)
        peer, client = cluster.members[3]
        replace = ("member", "replace", "3", "--peer", peer, "--client", client)
        await start_from(cluster, shlex.split((await synod(*replace, status=1)).stderr.partition("synod serve ")[2]))
        for _ in range(2):
            assert "replica 4 has replaced replica 3" in (await synod(*replace, "--timeout", "20")).stdout


async def test_a_backup_with_a_token_for_some_keys_says_what_it_needs(tmp_path, tokens, monkeypatch):
    async with nodes(tmp_path, 1, security__tokens=tokens) as cluster:
        await cluster.start()
        await cluster.ready()
        monkeypatch.setenv("SYNOD_ENDPOINTS", url_of(cluster))
        await synod("team", "add", "vision")
        for role in ("read", "write"):
            token = (await synod("token", "--name", role, "--role", role, "--prefix", "teams/vision/")).stdout.strip()
            for options in ((), ("--all",)):
                refused = await synod("backup", f"{role}{len(options)}", f"--token={token}", *options, status=5)
                assert "a backup reads all keys" in refused.stderr
