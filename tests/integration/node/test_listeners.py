"""Each client listener advertises its own addresses, through both APIs, also after a member is replaced."""

import asyncio
import shutil
import socket

import httpx
import pytest
import tomli_w
from click.testing import CliRunner

from deploy import health
from replica.client import connect_async
from replica.gateways import make_gateway
from replica.node.config import ConfigurationError, load_config
from replica.node.errors import CannotListen
from replica.node.process.reloading import reload
from replica.node.replica import Replica
from replica.rpc import Channel
from replica.text.addresses import split_address
from replica.wire import typed as wire
from replica.wire.etcd import rpc_pb2 as pb
from synod.cli import main
from tests.support.nodes import eventually, free_addresses, nodes, quiet_logger

BASE = {"cluster": "c", "replica": 1, "data": "unused", "members": "1=a:1/a:2"}


class Outside:
    """A second network: a further listener for each replica, which is advertised by name."""

    def __init__(self):
        self.listen = dict(enumerate(free_addresses(3), 1))
        self.advertised = {id_: f"localhost:{split_address(at)[1]}" for id_, at in self.listen.items()}

    def setting(self, replica):
        return ",".join([self.listen[replica], *(f"{id_}={at}" for id_, at in self.advertised.items())])


@pytest.fixture
def outside():
    return Outside()


@pytest.fixture
async def cluster(tmp_path, outside):
    async with nodes(tmp_path, etcd__enabled=True, initial_ids=True) as cluster:
        for replica in cluster.members:
            await cluster.start(replica, listeners=outside.setting(replica))
        await cluster.ready()
        yield cluster


async def first_frame(address, **hello):
    async with Channel(address) as channel:
        attach = channel.stream_stream(
            wire.method_path(wire.SESSION, "Attach"), wire.ClientFrame.SerializeToString, wire.ServerFrame.FromString
        )
        call = attach()
        await call.write(wire.ClientFrame(hello=wire.Hello(wire_version=wire.WIRE_VERSION, **hello)))
        return await call.read()


async def advertised_at(address):
    """Return the members' addresses, on which the native API and etcd's, as gRPC and as JSON, must agree."""
    async with Channel(address) as channel, httpx.AsyncClient(trust_env=False) as http:
        status = wire.StatusReply.FromString(await channel.unary(wire.method_path(wire.ADMIN, "Status"), b""))
        listed = pb.MemberListResponse.FromString(await channel.unary("/etcdserverpb.Cluster/MemberList", b""))
        as_json = (await http.post(f"http://{address}/v3/cluster/member/list", json={})).json()
    found = {member.replica: member.client_address for member in status.members}
    urls = {replica: [f"http://{at}"] for replica, at in found.items()}
    assert status.leader_address == found.get(status.leader, "")
    assert {member.ID: member.clientURLs for member in listed.members} == urls
    assert {int(member["ID"]): member["clientURLs"] for member in as_json["members"]} == urls
    return found


@pytest.mark.heavy
async def test_a_client_is_given_the_addresses_of_the_listener_that_it_came_to(cluster, outside):
    leader = (await cluster.leader()).config.replica
    follower = next(each for each in cluster.members if each != leader)
    inside = {replica: client for replica, (_, client) in cluster.members.items()}
    for addresses in (inside, outside.advertised):
        assert await advertised_at(addresses[follower]) == addresses
        redirect = (await first_frame(addresses[follower], nonce=b"a" * 16)).rejections[0]
        assert redirect.leader_address == addresses[leader]
        direct = await first_frame(addresses[leader], nonce=b"b" * 16)
        forwarded = await first_frame(addresses[follower], nonce=b"c" * 16, unreachable=addresses[leader])
        for welcome in (direct.welcome, forwarded.welcome):
            assert welcome.leader_address == addresses[leader]
            assert {each.replica: each.address for each in welcome.endpoints} == addresses
    stored = cluster.running[leader].engine.driver.configuration.members
    assert {member.replica: member.client_address for member in stored} == inside


@pytest.mark.heavy
async def test_a_reload_changes_the_addresses_and_the_hosts_that_are_accepted(cluster, outside):
    async def ask(host):
        async with httpx.AsyncClient(trust_env=False) as http:
            return await http.post(
                f"http://{outside.listen[1]}/v3/cluster/member/list", json={}, headers={"host": host}
            )

    refused = await ask("far.test:7001")
    assert refused.status_code == 403
    assert "far.test" not in refused.text
    outside.advertised[2] = "far.test:7002"
    reload(cluster.running[1], lambda: cluster.config(1, listeners=outside.setting(1)))
    assert await advertised_at(outside.listen[1]) == outside.advertised
    accepted = await ask("far.test:7001")
    assert accepted.status_code == 200
    assert "far.test:7001" not in accepted.text


@pytest.mark.heavy
async def test_every_volume_is_replaced_in_turn_without_a_change_to_the_configuration(cluster, outside, tmp_path):
    async def synod(*arguments):
        command = [*arguments, "--endpoints", ",".join(outside.listen.values())]
        return await asyncio.to_thread(CliRunner().invoke, main, command)

    async with connect_async(outside.listen[1], timeout_s=30) as store:
        await store.put("key", "kept")
    for place in (3, 2, 1):
        _, client = cluster.members[place]
        file = tmp_path / f"{place}.toml"
        members = [{"replica": id_, "peer": at[0], "client": at[1]} for id_, at in cluster.members.items()]
        data = cluster.config(place).data
        file.write_text(
            tomli_w.dumps({**BASE, "replica": place, "data": data, "members": members, "initial_ids": True})
        )
        refused = await synod("member", "prepare", "--config", str(file))
        assert "needs an empty directory" in refused.output
        await cluster.stop(place)
        shutil.rmtree(data)
        prepared = await synod("member", "prepare", "--config", str(file))
        assert prepared.exit_code == 0, prepared.output
        await cluster.start(place, listeners=outside.setting(place))
        replaced = await synod(*prepared.output.splitlines()[-1].split()[1:])
        assert replaced.exit_code == 0, replaced.output
        assert cluster.running[place].config.replica == 7 - place
        assert load_config(file, initial=True).replica == place  # as a restore sees it
    await cluster.converge()
    for place in cluster.members:
        assert await advertised_at(outside.listen[place]) == {7 - id_: at for id_, at in outside.advertised.items()}
        assert (await advertised_at(cluster.members[place][1]))[6] == client
    async with connect_async(outside.listen[1], timeout_s=30) as store:
        assert (await store.get("key")).value == b"kept"


def accepts(host, port):
    try:
        socket.create_connection((host, port), 30).close()
    except ConnectionRefusedError:
        return False
    return True


@pytest.mark.parametrize("hosts", [["[::]"], ["[::]", "0.0.0.0"]], ids=["IPv6", "both"])
async def test_listeners_take_the_ip_versions_that_are_named_and_the_health_check_follows(tmp_path, hosts):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    ports = dict(zip(("client", "peer", "metrics"), (split_address(at)[1] for at in free_addresses(3)), strict=True))
    settings = {f"listen.{name}": ",".join(f"{host}:{port}" for host in hosts) for name, port in ports.items()}
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start(**settings, security__allow_plain_text=True)
        await eventually(lambda: cluster.running[1].housekeeper.ready, "ready")
        assert all(accepts("::1", port) for port in ports.values())
        assert accepts("127.0.0.1", ports["client"]) == accepts("127.0.0.1", ports["peer"]) == (len(hosts) == 2)
        known = health.ReplicaSettings(["serve"], {"SYNOD_LISTEN_CLIENT": settings["listen.client"]})
        assert await asyncio.to_thread(health.is_replica_ready, "", known)


@pytest.mark.heavy
@pytest.mark.parametrize("field", ["listen.client", "listen.peer", "listen.metrics", "listeners"])
async def test_an_address_in_use_is_named_and_the_others_are_released(tmp_path, field):
    (free,) = free_addresses(1)
    async with nodes(tmp_path, 1) as cluster:
        with socket.create_server(("127.0.0.1", 0)) as taken:
            used = f"127.0.0.1:{taken.getsockname()[1]}"
            config = cluster.config(1, bootstrap=True, **{field: f"{free},{used}"})
            with pytest.raises(CannotListen, match=f"{field}.*{used}"):
                await Replica(config, quiet_logger(1), make_gateway).start()
        assert not accepts(*split_address(free))


def test_a_file_and_a_variable_give_the_same_listeners(tmp_path):
    file = tmp_path / "1.toml"
    file.write_text(
        '[[listeners]]\nlisten = "0.0.0.0:8,[::]:8"\nmembers = {1 = "x:1", 2 = "[::1]:2"}\n'
        '[[listeners]]\nlisten = "h:9"\n'
    )
    variable = {"SYNOD_LISTENERS": "0.0.0.0:8, [::]:8, 1=x:1, 2=[::1]:2; h:9"}
    assert load_config(file, flags=BASE) == load_config(environment=variable, flags=BASE)


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        ("1=a:1", r"listeners\[0\].listen: '' is not HOST:PORT"),
        ("a:1,1=b", r"listeners\[0\].members.1: 'b' is not HOST:PORT"),
        ("a:1,0=b:1", "0 is not a positive integer"),
        ("a:1,1=b:1,1=c:1", "with an id of its own"),
        ("a:1;127.0.0.1:7001", r"listeners\[1\].listen: 127.0.0.1:7001 is already used by listen.client"),
    ],
)
def test_a_wrong_listener_is_explained(value, problem):
    with pytest.raises(ConfigurationError, match=problem):
        load_config(flags={**BASE, "listeners": value})
