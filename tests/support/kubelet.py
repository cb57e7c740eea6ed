"""A Kubernetes node with pod networking, Services and DNS: containerd, kubelet, scheduler, kube-proxy and CoreDNS.

It changes routes, firewall rules and mounts, so it runs only in a process that was started with `ISOLATE`. Everything
that it starts ends with that process.
"""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.containers import PROJECT, engine, namespaces_skip_reason
from tests.support.kubernetes import ControlPlane, wait_for

ISOLATE = ("unshare", "--net", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc")

NAME = "node"
ADDRESS = "10.99.0.1"
PODS = "10.244.0.0/24"

API_SERVER_FLAGS = (
    "--kubelet-preferred-address-types=InternalIP",
    "--authorization-mode=RBAC",
    "--bind-address=0.0.0.0",  # of the private network namespace
    f"--advertise-address={ADDRESS}",
    "--endpoint-reconciler-type=master-count",
)
"""The API server reaches the kubelet, and pods reach the API server with their service accounts' rights."""

PROGRAMS = ("kubelet", "kube-scheduler", "kube-proxy", "coredns", "containerd", "ctr", "runc", "iptables", "ip")
CNI_DIRECTORIES = (Path("/opt/cni/bin"), Path("/usr/lib/cni"))

SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
"""What a kubelet insists on. They have no namespace, so it is shown files with these values instead."""


def node_skip_reason() -> str:
    """Return why no node can run here, or an empty string."""
    if missing := [name for name in PROGRAMS if not shutil.which(name)]:
        return f"not on the PATH: {', '.join(missing)} (conda-forge: kubernetes, coredns)"
    return "" if _cni_directory() else "no CNI plug-ins (Debian: containernetworking-plugins)"


def run_isolated(module: str, directory: Path, image: str, *arguments: str) -> None:
    """Run a module under `ISOLATE`, or skip the test.

    It gets the directory, the image, a sandbox image and ``arguments``. Both images are in ``images.tar`` there.
    """
    if reason := namespaces_skip_reason() or node_skip_reason():
        pytest.skip(reason)
    sandbox = f"synod-test-sandbox:{abs(hash(directory))}"
    recipe = f'FROM {image}\nENTRYPOINT ["sleep", "infinity"]\n'
    subprocess.run(["docker", "build", "--quiet", "--tag", sandbox, "-"], input=recipe, text=True, check=True)
    try:
        engine("save", "--output", str(directory / "images.tar"), image, sandbox)
    finally:
        engine("image", "rm", sandbox)
    try:
        subprocess.run(
            [*ISOLATE, sys.executable, "-m", module, str(directory), image, sandbox, *arguments],
            cwd=PROJECT,
            check=True,
        )
    finally:
        (directory / "images.tar").unlink()


def _cni_directory() -> Path | None:
    return next((each for each in CNI_DIRECTORIES if (each / "ptp").exists()), None)


def run(*command: object) -> None:
    subprocess.run(list(map(str, command)), check=True, stdout=subprocess.DEVNULL)


def prepare_namespaces(directory: Path) -> None:
    """Give this process's private namespaces a network, and hide the paths that a node writes to."""
    assert os.getpid() == 1, "this must run under ISOLATE"
    run("mount", "--make-rshared", "/")
    for path in ("/run", "/var/lib", "/var/log"):
        run("mount", "-t", "tmpfs", "tmpfs", path)
    for name, value in SYSCTLS.items():
        stand_in = directory / name.replace("/", ".")
        stand_in.write_text(f"{value}\n")
        run("mount", "--bind", stand_in, f"/proc/sys/{name}")
    run("ip", "link", "set", "lo", "up")
    run("ip", "address", "add", f"{ADDRESS}/32", "dev", "lo")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")  # per network namespace


async def start_node(kube: ControlPlane, images: Path, sandbox_image: str) -> None:
    """Start a node with the images of an archive from ``docker save``, and return when it is ready."""
    directory, kubeconfig = kube.directory, f"--kubeconfig={kube.kubeconfig}"
    socket = Path("/run/containerd/containerd.sock")
    await kube.spawn("containerd", "containerd", f"--config={_containerd_config(directory, sandbox_image)}")
    await wait_for(lambda: asyncio.to_thread(socket.exists), "containerd")
    run("ctr", "--address", socket, "--namespace", "k8s.io", "images", "import", images)
    flags = (f"--config={_kubelet_config(directory, socket)}", f"--hostname-override={NAME}", f"--node-ip={ADDRESS}")
    await kube.spawn("kubelet", "kubelet", kubeconfig, *flags)
    await kube.spawn("scheduler", "kube-scheduler", kubeconfig, "--secure-port=0", "--leader-elect=false")
    # The zeros leave the machine's connection tracking settings alone.
    untouched = [
        f"--conntrack-{name}=0" for name in ("max-per-core", "tcp-timeout-established", "tcp-timeout-close-wait")
    ]
    await kube.spawn("proxy", "kube-proxy", kubeconfig, f"--hostname-override={NAME}", *untouched)
    corefile = directory / "Corefile"
    zone = f"kubernetes cluster.local {{\nkubeconfig {kube.kubeconfig} test\nttl 30\n}}"  # as kubeadm has it
    corefile.write_text(f".:53 {{\nbind {ADDRESS}\nerrors\n{zone}\ncache 30\n}}\n")
    await kube.spawn("coredns", "coredns", "-conf", str(corefile))

    async def ready():
        nodes = (await kube.get("/api/v1/nodes"))["items"]
        return nodes and not nodes[0]["spec"].get("taints")

    await wait_for(ready, "a ready node")


def _containerd_config(directory: Path, sandbox_image: str) -> Path:
    network = {"type": "ptp", "ipam": {"type": "host-local", "subnet": PODS, "routes": [{"dst": "0.0.0.0/0"}]}}
    (directory / "cni").mkdir()
    (directory / "cni" / "pods.conflist").write_text(
        json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [network]})
    )
    path = directory / "containerd.toml"
    path.write_text(f"""
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{sandbox_image}"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{_cni_directory()}"
conf_dir = "{directory / "cni"}"
""")
    return path


def _kubelet_config(directory: Path, socket: Path) -> Path:
    config = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": f"unix://{socket}",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [ADDRESS],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "volumePluginDir": str(directory / "plugins"),
        "cgroupsPerQOS": False,
        "enforceNodeAllocatable": [],
        "failSwapOn": False,
        "protectKernelDefaults": True,  # fail rather than set a sysctl
        "evictionHard": {"memory.available": "1Mi"},
        "imageGCHighThresholdPercent": 100,
    }
    path = directory / "kubelet.json"
    path.write_text(json.dumps(config))
    return path
