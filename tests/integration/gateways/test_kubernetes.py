"""A real kube-apiserver and controller manager on three replicas with mutual TLS, with the leader killed midway.

The API server is a certificate user that may use only its own keys.
The same checks run on etcd, which exposes checks that are too strict and errors that any store causes.
"""

import asyncio
import contextlib
import itertools
import re
import shutil
from pathlib import Path

import pytest
from cryptography import x509

from deploy.cluster import Cluster
from deploy.security.certificates import CertificateAuthority
from replica.rpc import Channel, RpcError, TlsFiles
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.clusters import wait_for_all, wait_for_leader
from tests.support.etcd import call, running_etcd
from tests.support.etcd_auth import READWRITE, UsersClient
from tests.support.kubernetes import CONFIG_MAPS, TIMEOUT_S, config_map, control_plane, needs_kubernetes, wait_for

pytestmark = [pytest.mark.slow, needs_kubernetes, pytest.mark.timeout(900)]

FLAGS = ("--event-ttl=3s", "--etcd-compaction-interval=10s", "--lease-reuse-duration-seconds=1")

EXPECTED_ERRORS = re.compile(
    r"required revision has been compacted|trying to send message larger than max|context canceled"
)
"""Errors that the API server logs on etcd too, because the checks provoke it."""

FAILOVER_ERRORS = re.compile(r"code = Unavailable|etcdserver: (request timed out|no leader)|connection refused")
"""Errors that it logs while a member of any store is dead."""

LEADER_LEASE = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"


def names(objects):
    return [each["metadata"]["name"] for each in objects]


def version(found):
    return found["metadata"]["resourceVersion"]


async def next_event(events):
    async with asyncio.timeout(TIMEOUT_S):
        return await anext(events)


async def new_namespace(kube, name):
    """Create a namespace, and return the path of its config maps."""
    await kube.create("/api/v1/namespaces", {"metadata": {"name": name}})
    return f"/api/v1/namespaces/{name}/configmaps"


async def check_longest_names(kube):
    maps, name = await new_namespace(kube, "n" * 63), ".".join(["a" * 63] * 3 + ["b" * 61])
    await kube.create(maps, config_map(name, a="1"))
    await kube.request("PUT", f"{maps}/{name}", config_map(name, a="2"))
    assert [each["data"] for each in (await kube.get(maps))["items"]] == [{"a": "2"}]
    await kube.request("DELETE", f"{maps}/{name}")
    assert not await kube.exists(f"{maps}/{name}")


async def check_largest_objects(kube):
    """The most data that a config map may have, with the most annotations beside it."""
    maps, large = await new_namespace(kube, "large"), config_map("large", a="x" * (1 << 20))
    large["metadata"]["annotations"] = {"a": "y" * ((256 << 10) - 1)}
    created = await kube.create(maps, large)
    async with kube.watch(maps, resourceVersion=version(created)) as events:
        created["data"]["a"] = "z" * (1 << 20)
        await kube.request("PUT", f"{maps}/large", created)
        assert (await next_event(events))["object"]["data"] == created["data"]
    assert (await kube.get(f"{maps}/large"))["data"] == created["data"]
    assert (await kube.http.put(f"{maps}/large", json=created)).status_code == 409


async def check_custom_resources(kube):
    """A long group, namespace and name make the longest key; no limit of the API's own bounds the object."""
    group, namespace, name = ".".join(["g" * 60] * 4), "c" * 63, "w" * 253
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": group,
        "scope": "Namespaced",
        "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    await kube.create(definitions, {"metadata": {"name": f"widgets.{group}"}, "spec": spec})
    await new_namespace(kube, namespace)
    widgets = f"/apis/{group}/v1/namespaces/{namespace}/widgets"

    async def served():
        return (await kube.http.get(widgets)).is_success

    await wait_for(served, "the custom resource")
    widget = {"apiVersion": f"{group}/v1", "kind": "Widget", "metadata": {"name": name}, "spec": "x" * 1_500_000}
    await kube.create(widgets, widget)
    assert [each["spec"] for each in (await kube.get(widgets))["items"]] == [widget["spec"]]
    too_large = await kube.http.post(widgets, json=widget | {"metadata": {"name": "more"}, "spec": "x" * 2_500_000})
    assert too_large.status_code in {413, 500}
    await kube.request("DELETE", f"{definitions}/widgets.{group}")
    await wait_until_gone(kube, f"{definitions}/widgets.{group}")


async def check_paged_and_streaming_lists(kube):
    maps, expected = await new_namespace(kube, "lists"), [f"map-{number:03}" for number in range(60)]
    await asyncio.gather(*(kube.create(maps, config_map(name)) for name in expected))
    page = await kube.get(maps, limit=25)
    assert page["metadata"]["remainingItemCount"] == 35
    await kube.request("DELETE", f"{maps}/{expected[-1]}")  # the later pages still show the first one's revision
    found = names(page["items"])
    while token := page["metadata"].get("continue"):
        page = await kube.get(maps, limit=25, **{"continue": token})
        found += names(page["items"])
    assert found == expected
    await kube.create("/api/v1/namespaces/lists/secrets", {"metadata": {"name": "other"}})  # no event for config maps
    streaming = {"sendInitialEvents": "true", "resourceVersionMatch": "NotOlderThan", "allowWatchBookmarks": "true"}
    async with kube.watch(maps, **streaming) as events:
        streamed = []
        while (event := await next_event(events))["type"] == "ADDED":
            streamed.append(event["object"])
        assert event["type"] == "BOOKMARK", event
        assert event["object"]["metadata"]["annotations"] == {"k8s.io/initial-events-end": "true"}
    assert sorted(names(streamed)) == expected[:-1]


async def check_consistent_reads_use_the_cache(kube):
    """Consistent reads use the cache only if the store reports watch progress."""
    for number in range(5):
        await kube.create("/api/v1/namespaces/default/secrets", {"metadata": {"name": f"other-{number}"}})
        await kube.get(CONFIG_MAPS)
    metrics = (await kube.http.get("/metrics")).text
    assert re.search(r'consistent_read_total\{fallback="false".*resource="configmaps",success="true"\}', metrics)


async def check_events_expire(kube):
    events = "/api/v1/namespaces/default/events"
    involved = {"kind": "ConfigMap", "namespace": "default", "name": "any"}
    created = await kube.create(events, {"metadata": {"name": "brief"}, "involvedObject": involved})
    async with kube.watch(events, resourceVersion=version(created), fieldSelector="metadata.name=brief") as changes:
        event = await next_event(changes)
        if event["type"] == "ERROR":  # a compaction fell between the deletion and the value before it
            assert event["object"]["code"] == 410
        else:
            assert event["type"] == "DELETED"
    await wait_until_gone(kube, f"{events}/brief")


async def check_controllers(kube):
    """A deployment gets pods, the garbage collector deletes them, and a deleted namespace is emptied."""
    await new_namespace(kube, "apps")
    template = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "none"}]}}
    spec = {"replicas": 3, "selector": {"matchLabels": {"a": "b"}}, "template": template}
    deployments = "/apis/apps/v1/namespaces/apps/deployments"

    async def has_pods(count):
        return len((await kube.get("/api/v1/namespaces/apps/pods"))["items"]) == count

    await kube.create(deployments, {"metadata": {"name": "web"}, "spec": spec})
    await wait_for(lambda: has_pods(3), "three pods")
    await kube.request("DELETE", f"{deployments}/web")
    await wait_for(lambda: has_pods(0), "no pods")
    await kube.request("DELETE", "/api/v1/namespaces/apps")
    await wait_until_gone(kube, "/api/v1/namespaces/apps")


async def check_compaction(kube, channel):
    """The API server compacts the store, and tells a client of an older revision to list again."""
    events = "/api/v1/namespaces/default/events"  # they are not cached
    old = version(await kube.create(CONFIG_MAPS, config_map("before-compaction")))
    for number in range(2):
        await kube.create(CONFIG_MAPS, config_map(f"after-{number}"))

    async def compacted():
        return (await call(channel, "Maintenance/HashKV", pb.HashKVRequest(), pb.HashKVResponse)).compact_revision

    async def passed():
        return await compacted() > int(old) + 1

    await wait_for(passed, "a compaction")
    listed = await kube.http.get(events, params={"resourceVersion": old, "resourceVersionMatch": "Exact"})
    assert listed.status_code == 410
    async with kube.watch(events, resourceVersion=old) as changes:
        assert (await next_event(changes))["object"]["code"] == 410


async def check_leader_election(kube):
    """A second controller manager takes over when the first is killed."""

    async def holder():
        return (await kube.get(LEADER_LEASE))["spec"]["holderIdentity"]

    first = await holder()
    await kube.start_controller_manager("standby")
    await kube.stop("controller-manager")

    async def changed():
        return await holder() != first

    await wait_for(changed, "another leader")


async def check_failover(kube, disrupt, namespace="failover"):
    """A watch sees each acknowledged write once and in order while the store's leader is killed, or it switches."""
    maps = await new_namespace(kube, namespace)
    start, acknowledged, killed = version(await kube.get(maps)), [], asyncio.Event()

    async def write(writer):
        after_kill = 0
        for number in itertools.count():
            response = await kube.http.post(maps, json=config_map(f"map-{writer}-{number}"))
            if response.is_success:
                acknowledged.append(response.json())
                after_kill += killed.is_set()
            if after_kill == 10:
                return

    async def writes_started():
        return len(acknowledged) >= 20

    async with kube.watch(maps, resourceVersion=start) as events, asyncio.timeout(TIMEOUT_S):
        async with asyncio.TaskGroup() as writers:
            for writer in range(4):
                writers.create_task(write(writer))
            await wait_for(writes_started, "writes")
            await asyncio.to_thread(disrupt)
            killed.set()
        await kube.create(maps, config_map("last"))
        seen = []
        while names(seen[-1:]) != ["last"]:
            event = await next_event(events)
            assert event["type"] == "ADDED", event
            seen.append(event["object"])
    assert set(names(acknowledged)) <= set(names(seen))
    assert sorted(names(seen)) == names((await kube.get(maps))["items"])
    versions = [int(version(each)) for each in seen]
    assert versions == sorted(set(versions))


async def wait_until_gone(kube, path):
    async def gone():
        return not await kube.exists(path)

    await wait_for(gone, f"the end of {path[:100]}")


async def check_storage(kube):
    await check_longest_names(kube)
    await check_largest_objects(kube)
    await check_custom_resources(kube)
    await check_paged_and_streaming_lists(kube)
    await check_consistent_reads_use_the_cache(kube)


async def check_background_work(kube, channel):
    await asyncio.gather(check_events_expire(kube), check_controllers(kube), check_compaction(kube, channel))
    await check_leader_election(kube)


def unexpected_errors(kube, *patterns):
    return [line for line in kube.storage_errors() if not any(each.search(line) for each in patterns)]


@contextlib.asynccontextmanager
async def synod(directory, protocol):
    cluster = Cluster.create(directory, protocol=protocol, base_port=0, tls=True, node={"etcd": {"enabled": True}})
    try:
        await asyncio.to_thread(cluster.up)
        yield cluster
    finally:
        await asyncio.to_thread(cluster.down)


async def confine_api_server(cluster):
    """Enable authentication with the manual's users, and return the API server's certificate."""
    access = cluster.access
    files = CertificateAuthority(Path(access.authority).parent).client("apiserver")
    tls = TlsFiles(authority=access.authority, certificate=str(files.certificate), key=str(files.key))
    operator = x509.load_pem_x509_certificate(await asyncio.to_thread(Path(access.certificate).read_bytes))
    (name,) = operator.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    async with Channel(cluster.endpoints[0], tls=tls) as channel:
        client = UsersClient(channel)
        await client.enable()
        await client.add_user(
            "apiserver", (READWRITE, b"/registry/", b"/registry0"), (READWRITE, b"compact_rev_key", b"")
        )
        await client.add_user(name.value)
        await client("root", "UserGrantRole", user=name.value, role="root")
        for method in ("Range", "Put"):
            with pytest.raises(RpcError, match="permission denied"):
                await client("", method, key=b"md/other")
    return tls


@pytest.mark.parametrize(
    ("protocol", "switch_to"),
    [("multipaxos", ""), ("raft", ""), ("bodega", ""), pytest.param("multipaxos", "raft", marks=pytest.mark.peers)],
    ids=["multipaxos", "raft", "bodega", "switched from multipaxos to raft"],
)
async def test_kubernetes_runs_on_synod(tmp_path, protocol, switch_to):
    async with synod(tmp_path / "synod", protocol) as cluster:
        tls = await confine_api_server(cluster)
        async with control_plane(tmp_path / "kubernetes", cluster.endpoints, etcd_tls=tls, flags=FLAGS) as kube:
            await check_storage(kube)
            if switch_to:
                await check_failover(kube, lambda: cluster.switch_protocol(switch_to), "switch")
                await asyncio.to_thread(wait_for_all, cluster, lambda each: each.protocol == switch_to, "the switch")
            assert not unexpected_errors(kube, EXPECTED_ERRORS)  # a switch causes none
            await check_failover(kube, lambda: cluster.kill(wait_for_leader(cluster)))
            survivor = next(each.client for each in await asyncio.to_thread(cluster.status) if each.running)
            access = cluster.access
            operator = TlsFiles(authority=access.authority, certificate=access.certificate, key=access.key)
            async with Channel(survivor, tls=operator) as channel:
                await check_background_work(kube, channel)
            assert not unexpected_errors(kube, EXPECTED_ERRORS, FAILOVER_ERRORS)
        for log in (tmp_path / "synod").glob("replica-*/log"):
            assert not re.findall(r".*(?:Traceback|never retrieved).*", log.read_text())


@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed (Debian: etcd-server)")
async def test_the_same_checks_pass_on_etcd(tmp_path):
    async with (
        running_etcd(tmp_path) as etcd,
        control_plane(tmp_path / "kubernetes", [etcd], flags=FLAGS) as kube,
        Channel(etcd, keepalive_s=None) as channel,
    ):
        await check_storage(kube)
        await check_background_work(kube, channel)
        assert not unexpected_errors(kube, EXPECTED_ERRORS)
