"""The helpers that `test_kubernetes_manifests` shares with other tests."""

from __future__ import annotations

import contextlib
import shlex
import subprocess

from deploy import Cluster
from tests.support import kubelet, kubernetes
from tests.support.kubernetes import control_plane, wait_for

NAMESPACE = "store"
PODS = ["synod-0", "synod-1", "synod-2"]

CONTROLLERS = (
    "serviceaccount,statefulset,disruption,garbagecollector,endpointslice,nodelifecycle,"
    "persistentvolume-binder,pvc-protection,pv-protection,job,deployment,replicaset,root-ca-cert-publisher"
)


class Kubectl:
    """Runs ``kubectl`` in the test's namespace."""

    def __init__(self, kube):
        self.kube = kube
        self._command = ["kubectl", f"--kubeconfig={kube.kubeconfig}", f"--cache-dir={kube.directory / 'cache'}"]

    def attempt(self, *arguments):
        command = [*self._command, f"--namespace={NAMESPACE}", *map(str, arguments)]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def __call__(self, *arguments):
        done = self.attempt(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def script(self, text, directory):
        function = f'kubectl() {{ command {shlex.join(self._command)} --namespace={NAMESPACE} "$@"; }}\n'
        done = subprocess.run(
            ["sh", "-exc", function + text], cwd=directory, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr

    async def pods(self):
        listed = await self.kube.get(f"/api/v1/namespaces/{NAMESPACE}/pods")
        return {pod["metadata"]["name"]: pod for pod in listed["items"]}

    async def wait_ready(self):
        async def ready():
            states = [pod["status"].get("containerStatuses", [{}])[0] for pod in (await self.pods()).values()]
            return [state.get("ready") for state in states] == [True] * len(PODS)

        await wait_for(ready, "three ready pods")

    def synod(self, pod, *arguments):
        """Run ``synod`` in a pod, against the Service for clients."""
        return self("exec", pod, "--", "synod", *arguments, "--endpoints", "synod:7001", "--timeout", "120")


@contextlib.asynccontextmanager
async def restricted_namespace(directory, **options):
    """Start a control plane that stores its objects in Synod, and yield a `Kubectl`."""
    store = Cluster.create(directory / "store", replicas=1, base_port=0, node={"etcd": {"enabled": True}})
    try:
        store.up(timeout_s=kubernetes.TIMEOUT_S)
        async with control_plane(directory, store.endpoints, controller_manager=False, **options) as kube:
            root_ca = f"--root-ca-file={directory / 'certificates' / 'authority.pem'}"
            flags = [f"--controllers={CONTROLLERS}", "--leader-elect=false", root_ca]
            await kube.start_controller_manager(flags=flags)
            labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
            await kube.create("/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
            await wait_for(lambda: kube.exists(f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts/default"), "an account")
            yield Kubectl(kube)
    finally:
        store.down(timeout_s=0.0)


async def create_volumes(kube, count):
    here = {"key": "kubernetes.io/hostname", "operator": "In", "values": [kubelet.NAME]}
    for number in range(count):
        path = kube.directory / f"volume-{number}"
        path.mkdir()
        spec = {"capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": str(path)}}
        spec["nodeAffinity"] = {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}}
        await kube.create("/api/v1/persistentvolumes", {"metadata": {"name": path.name}, "spec": spec})
