"""Tests of the bootstrap marker in a ConfigMap: the shipped manifests' replicas, and a real API server with RBAC."""

import asyncio
import os
import re
import socket
import uuid

import pytest
import pytest_asyncio

import synod
from replica.node import config_map_marker
from replica.node.config import load_config
from replica.node.errors import BadDataDirectory
from replica.node.startup import open_data
from tests.integration.deploy.kubernetes_manifests_support import restricted_namespace
from tests.support.helm import Shell, needs_helm
from tests.support.kubernetes import TIMEOUT_S, config_map, needs_kubernetes, wait_for
from tests.support.pods import Pods
from tests.support.releases import PREVIOUS, extract_commit

pytestmark = [
    pytest.mark.peers,
    needs_helm,
    needs_kubernetes,
    pytest.mark.timeout(900),
    pytest.mark.asyncio(loop_scope="module"),
]

VALUES = "image.repository=synod,image.tag=test,tls.enabled=false,auth.enabled=false"
REFUSAL = "has run before, so nothing was formatted"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def kube(tmp_path_factory):
    async with restricted_namespace(tmp_path_factory.mktemp("kube"), flags=["--authorization-mode=RBAC"]) as kubectl:
        await kubectl.kube.stop("controller-manager")  # `Site` and `Pods` stand in for it
        yield kubectl.kube


class Site:
    """A namespace, an operator's shell in it, and its pods."""

    def __init__(self, kube, directory):
        self.kube, self.namespace = kube, f"ml-{uuid.uuid4().hex[:8]}"
        self.config_maps = f"/api/v1/namespaces/{self.namespace}/configmaps"
        self.ca = (kube.directory / "certificates/authority.pem").read_text()
        self.shell = Shell(directory / "operator", kube.kubeconfig)
        self.pods = Pods(kube, self.namespace, directory / "pods")

    async def create(self):
        await self.kube.create("/api/v1/namespaces", {"metadata": {"name": self.namespace}})
        await self.kube.create(self.config_maps, config_map("kube-root-ca.crt", **{"ca.crt": self.ca}))
        self.shell(f"kubectl config set-context --current --namespace {self.namespace}")

    def deploy(self, tool, replicas, chart="deploy/helm/synod"):
        release = f"synod {chart} --set {VALUES},replicas={replicas}"
        if tool == "install":
            self.shell(f"helm upgrade --install {release}")
        elif tool == "template":
            self.shell(f"helm template {release} --namespace {self.namespace} | kubectl apply -f -")
        else:
            manifests = self.shell("kubectl kustomize deploy/kubernetes")
            if replicas == 1:  # a sole founder needs the flag
                manifests = re.sub(r",2=\S+", "", manifests).replace("synod serve", "synod serve --bootstrap")
            (self.shell.directory / "manifests.yaml").write_text(manifests)
            self.shell("kubectl apply -f manifests.yaml")

    async def markers(self):
        path = f"{self.config_maps}/synod-markers"
        return (await self.kube.get(path))["data"] if await self.kube.exists(path) else {}

    def connect(self):
        return synod.connect_async(self.pods.address(0), timeout_s=TIMEOUT_S)

    async def write(self):
        async with self.connect() as store:
            await store.put("kept", "yes")

    async def has_the_write(self):
        async with self.connect() as store:
            return await store.get("kept") is not None


@pytest_asyncio.fixture(loop_scope="module")
async def site(kube, tmp_path):
    site = Site(kube, tmp_path)
    await site.create()
    try:
        yield site
    finally:
        await site.pods.kill()


@pytest.fixture
def closed_port():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield unused


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize("tool", ["kustomize", "template", "install"])
async def test_founders_that_lose_all_volumes_do_not_found_again(site, tool, replicas):
    pods, founders = site.pods, range(replicas)
    site.deploy(tool, replicas)
    assert await pods.start(*founders) == ["ready"] * replicas
    await site.write()
    await pods.kill()
    pods.lose_volumes(*founders)
    site.deploy(tool, replicas)
    if tool == "install":
        site.shell("helm rollback synod 1")
    for outcome in await pods.start(*founders):
        assert REFUSAL in outcome
    assert await site.markers() == {"format": "1"} | {f"synod-{ordinal}": "" for ordinal in founders}


async def test_after_an_uninstall_a_restore_or_the_refusals_command_starts_the_store(site, tmp_path):
    pods = site.pods
    site.deploy("install", 1)
    assert await pods.start(0) == ["ready"]
    await site.write()
    await pods.execute(0, f"synod backup /tmp/store.backup --endpoints {pods.address(0)}")
    await pods.kill()
    pods.lose_volumes(0)
    site.shell("helm uninstall synod")
    site.deploy("install", 1)
    (refusal,) = await pods.start(0)
    assert REFUSAL in refusal

    await pods.execute(
        0, "sh /etc/synod/members/run restore - --replace", await pods.execute(0, "cat /tmp/store.backup")
    )
    assert await pods.start(0) == ["ready"]
    assert await site.has_the_write()

    await pods.kill()
    pods.lose_volumes(0)
    site.shell(re.search("`(kubectl .*?)`", refusal)[1])
    assert await pods.start(0) == ["ready"]
    assert not await site.has_the_write()


async def test_a_marked_pod_joins_under_a_new_id(site):
    pods = site.pods
    site.deploy("kustomize", 3)
    assert await pods.start(0, 1, 2) == ["ready"] * 3
    await pods.kill(1)
    pods.lose_volumes(1)
    site.shell("kubectl create configmap synod-ids --from-literal=synod-1=4")
    await pods.spawn(1)
    addresses = f"--endpoints {pods.address(0)} --client {pods.address(1)} --peer {pods.address(1, '7101')}"
    output = await pods.execute(0, f"synod member replace 2 --wait --timeout {TIMEOUT_S} {addresses}")
    assert b"replica 4 has replaced replica 2" in output


async def test_an_upgraded_replica_serves_without_the_api_and_creates_its_marker_later(site, tmp_path, closed_port):
    pods = site.pods
    extract_commit(tmp_path, PREVIOUS, "deploy/helm", "deploy/observability")
    site.deploy("install", 1, tmp_path / "deploy/helm/synod")
    assert await pods.start(0) == ["ready"]
    await site.write()
    await pods.kill()
    site.shell("helm upgrade synod deploy/helm/synod --reuse-values")
    api_port, pods.api_port = pods.api_port, closed_port.getsockname()[1]
    assert await pods.start(0) == ["ready"]
    assert await site.has_the_write()

    async def has_failed():
        return "cannot create the bootstrap marker" in pods.log(0)

    async def copy(reader, writer):
        while chunk := await reader.read(1 << 16):
            writer.write(chunk)
        writer.close()

    async def forward(reader, writer):
        from_api, to_api = await asyncio.open_connection("127.0.0.1", api_port)
        await asyncio.gather(copy(reader, to_api), copy(from_api, writer), return_exceptions=True)

    await wait_for(has_failed, "the first attempt")
    async with await asyncio.start_server(forward, sock=closed_port):
        assert "synod-0" in await wait_for(site.markers, "the marker")


@pytest_asyncio.fixture(loop_scope="module")
async def founder(site, tmp_path, monkeypatch):
    """The configuration of a founder in this process, which has the plain manifests' service account."""
    site.deploy("kustomize", 3)
    issued = await site.kube.create(f"/api/v1/namespaces/{site.namespace}/serviceaccounts/synod-replica/token", {})
    for name, text in {"token": issued["status"]["token"], "ca.crt": site.ca, "namespace": site.namespace}.items():
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(config_map_marker, "CREDENTIALS", tmp_path)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(site.pods.api_port))
    (tmp_path / "data").mkdir()
    flags = {"cluster": "c", "replica": "1", "members": "1=127.0.0.1:7101", "data": str(tmp_path / "data")}
    return load_config(flags=flags | {"bootstrap": True, "bootstrap_marker": "configmap:synod-markers/synod-0"})


@pytest.mark.parametrize("fault", ["unreachable", "forbidden", "no token", "later format"])
async def test_a_marker_that_cannot_be_read_is_not_taken_for_absent(site, founder, monkeypatch, closed_port, fault):
    if fault == "unreachable":
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(closed_port.getsockname()[1]))
    elif fault == "forbidden":
        (config_map_marker.CREDENTIALS / "namespace").write_text("default")
    elif fault == "no token":
        (config_map_marker.CREDENTIALS / "token").unlink()
    else:
        await site.kube.create(site.config_maps, config_map("synod-markers", format="2"))
    with pytest.raises(BadDataDirectory, match="nothing was formatted"):
        open_data(founder)
    assert not os.listdir(founder.data)


async def test_a_first_start_that_ends_before_its_marker_serves_only_once_it_has_one(
    site, founder, monkeypatch, closed_port
):
    def crash(_):
        raise SystemExit

    with monkeypatch.context() as patch:
        patch.setattr(config_map_marker.ConfigMapMarker, "create", crash)
        with pytest.raises(SystemExit):
            open_data(founder)
    with monkeypatch.context() as patch:
        patch.setenv("KUBERNETES_SERVICE_PORT", str(closed_port.getsockname()[1]))
        with pytest.raises(BadDataDirectory, match="has not started"):
            open_data(founder)
    open_data(founder).close()
    assert "synod-0" in await site.markers()
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(closed_port.getsockname()[1]))
    open_data(founder).close()


@pytest.mark.usefixtures("founder")
async def test_founders_that_start_together_keep_each_others_markers(site):
    markers = [config_map_marker.ConfigMapMarker("synod-markers", f"synod-{ordinal}") for ordinal in range(7)]
    await asyncio.gather(*(asyncio.to_thread(marker.create) for marker in markers))
    assert all(marker.exists() for marker in markers)


@pytest.mark.parametrize("tool", ["kustomize", "template"])
async def test_the_replicas_account_reaches_only_its_markers_and_cannot_delete_them(site, tool):
    site.deploy(tool, 3)
    review = await site.kube.http.post(
        "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews",
        json={"spec": {"namespace": site.namespace}},
        headers={"impersonate-user": f"system:serviceaccount:{site.namespace}:synod-replica"},
    )
    (rule,) = [each for each in review.json()["status"]["resourceRules"] if "" in each["apiGroups"]]
    assert (rule["resources"], rule["resourceNames"]) == (["configmaps"], ["synod-markers"])
    assert set(rule["verbs"]) == {"get", "create", "patch"}
