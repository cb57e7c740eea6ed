"""Tests of deploy/kubernetes on real Kubernetes, in a namespace that enforces the restricted pod security level."""

from __future__ import annotations

import asyncio
import json
import shutil
import sys
from pathlib import Path

import pytest

from tests.integration.deploy.kubernetes_manifests_support import (
    NAMESPACE,
    PODS,
    create_volumes,
    restricted_namespace,
)
from tests.support import kubelet, kubernetes
from tests.support.containers import PROJECT
from tests.support.docs import shell_blocks
from tests.support.kubernetes import needs_kubernetes, wait_for

pytestmark = [needs_kubernetes, pytest.mark.skipif(not shutil.which("kubectl"), reason="kubectl is not on the PATH")]


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_the_pods_are_admitted_under_the_restricted_level(tmp_path):
    async with restricted_namespace(tmp_path) as kubectl:
        assert "violates PodSecurity" in kubectl.attempt("run", "careless", "--image=synod").stderr
        kubectl("apply", "--warnings-as-errors", "-k", PROJECT / "deploy" / "kubernetes")

        async def admitted():
            budget = await kubectl.kube.get(f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/synod")
            return sorted(await kubectl.pods()) == PODS and budget["status"]["desiredHealthy"] == 2

        await wait_for(admitted, "three pods, of which the budget keeps two")
        assert kubectl("get", "pvc", "-o", "name").split() == [f"persistentvolumeclaim/data-{pod}" for pod in PODS]


@pytest.mark.docker
@pytest.mark.timeout(2400)
def test_on_a_kubelet_data_survives_a_deleted_pod_and_a_lost_volume(image, tmp_path):
    kubelet.run_isolated("tests.integration.deploy.test_kubernetes_manifests", tmp_path, image)


async def run_on_a_node(directory, image, sandbox):
    kubelet.prepare_namespaces(directory)
    async with restricted_namespace(directory, flags=kubelet.API_SERVER_FLAGS) as kubectl:
        await kubelet.start_node(kubectl.kube, directory / "images.tar", sandbox)
        await create_volumes(kubectl.kube, 2 * len(PODS) + 2)
        kubectl("apply", "--warnings-as-errors", "-k", write_overlay(directory, image))
        try:
            await kubectl.wait_ready()
            kubectl.synod("synod-0", "put", "kept", "yes")
            await delete_the_leader(kubectl)
            cluster = await restore_a_scheduled_backup(kubectl, directory, image)
            await replace_a_member(kubectl, cluster)
        except AssertionError as error:
            error.add_note(kubectl("get", "pods,pvc,events", "-o", "wide"))
            error.add_note(
                kubectl.attempt("logs", "--prefix", "--tail=30", "-l", "app.kubernetes.io/name=synod").stdout
            )
            raise


def write_overlay(directory, image, resource="base"):
    name, _, tag = image.rpartition(":")
    shutil.copytree(PROJECT / "deploy" / "kubernetes", directory / "overlay" / "base")
    overlay = {"resources": [resource], "images": [{"name": "synod", "newName": name, "newTag": tag}]}
    (directory / "overlay" / "kustomization.yaml").write_text(json.dumps(overlay))
    return directory / "overlay"


async def delete_the_leader(kubectl):
    pod = PODS[json.loads(kubectl.synod("synod-0", "status", "--json"))[0]["leader"] - 1]
    before = (await kubectl.pods())[pod]["status"]["podIP"]
    kubectl("delete", "pod", pod)
    kubectl.synod(PODS[PODS.index(pod) - 1], "put", "meanwhile", "written")
    await kubectl.wait_ready()
    assert (await kubectl.pods())[pod]["status"]["podIP"] != before
    assert "written" in kubectl.synod(pod, "get", "meanwhile")


async def lose_all_volumes(kubectl):
    kubectl("delete", *(f"pvc/data-{pod}" for pod in PODS), *(f"pod/{pod}" for pod in PODS))

    async def refused():
        return all("has run before" in kubectl.attempt("logs", pod).stdout for pod in PODS)

    await wait_for(refused, "three refusals")


async def restore_a_scheduled_backup(kubectl, directory, image):
    """Run the CronJob once, lose the data, follow the manual to restore the backup, and return the new identity."""
    kubectl("apply", "--warnings-as-errors", "-k", write_overlay(directory / "backup", image, "base/backup-all"))
    kubectl("patch", "cronjob", "synod-backup", "--patch", '{"spec": {"suspend": true}}')
    kubectl("create", "job", "once", "--from=cronjob/synod-backup")
    kubectl("wait", "job/once", "--for=condition=complete", "--timeout=300s")
    await lose_all_volumes(kubectl)
    (directory / "deploy").symlink_to(PROJECT / "deploy")
    kubectl.script(shell_blocks("how-to/backup.md", "Schedule backups")[1], directory)
    kubectl.script(shell_blocks("how-to/backup.md", "Restore on Kubernetes")[0], directory)
    kubectl("delete", "job/once", "deployment/synod-backups")
    await kubectl.wait_ready()
    assert "yes" in kubectl.synod("synod-2", "get", "kept")
    return json.loads(kubectl.synod("synod-0", "status", "--json"))[0]["cluster"]


async def replace_a_member(kubectl, cluster):
    """Follow the manual's steps for a pod whose volume is lost."""
    kubectl("create", "configmap", "synod-ids", "--from-literal=synod-1=4", f"--from-literal=cluster={cluster}")
    kubectl("delete", "pvc/data-synod-1", "pod/synod-1")
    new = f"synod-1.synod-replicas.{NAMESPACE}.svc"

    async def started():
        return (
            (await kubectl.pods()).get("synod-1", {}).get("status", {}).get("containerStatuses", [{}])[0].get("started")
        )

    async def reachable():
        probe = f"import socket; socket.create_connection(('{new}', 7001), 5).close()"
        return not kubectl.attempt("exec", "synod-0", "--", "python3", "-c", probe).returncode

    await wait_for(started, "the new pod")
    await wait_for(reachable, "its name in DNS")
    replace = ("member", "replace", "2", "--client", f"{new}:7001", "--peer", f"{new}:7101")
    said = kubectl("exec", "synod-0", "--", "synod", *replace, "--endpoints", "127.0.0.1:7001")
    assert "replica 4 has replaced replica 2" in said
    await kubectl.wait_ready()
    assert [each["replica"] for each in json.loads(kubectl.synod("synod-1", "status", "--json"))] == [1, 3, 4]
    assert "yes" in kubectl.synod("synod-1", "get", "kept")
    assert "all replicas hold the same" in kubectl.synod("synod-1", "verify")


if __name__ == "__main__":
    kubernetes.TIMEOUT_S *= 4  # a whole cluster on one machine
    asyncio.run(run_on_a_node(Path(sys.argv[1]), *sys.argv[2:]))
