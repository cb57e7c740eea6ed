"""Benchmark target for etcd with its default settings, deployed, shaped and faulted by the same drivers as Synod.

Durability is always ``sync``: a majority syncs every entry before it is acknowledged, and batched entries share an
fsync, as in Synod. ``--unsafe-no-fsync`` is not used, because releases before 3.5 lack it.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import grpc

from bench.load import etcd_methods
from bench.results import Deployment
from bench.suites.faults import ON_DISKS
from bench.targets import clusters
from bench.targets.base import SYNOD_TUNING, Digests, Target, TargetError, TargetUnavailable
from bench.workloads.config import METADATA_KINDS, Workload
from deploy import Cluster, ClusterError
from deploy.containers.etcd_image import build_etcd_image, image_version, installed_version
from deploy.drivers import DriverError
from deploy.drivers.docker import DEFAULT_IMAGE
from replica.wire.etcd import rpc_pb2 as etcd

CALL_TIMEOUT_S: Final = 5.0

CATCH_UP_TIMEOUT_S: Final = 20.0
"""Time for lagging members to catch up before their hashes are compared."""

POLL_S: Final = 0.05

FAULTS_INSIDE: Final = frozenset({"drop", "slow", "flaky", "switch"})
"""The faults that Synod's replicas inject themselves, and that etcd therefore lacks."""


class EtcdTarget(Target):
    """An etcd cluster. The target's own ``cluster.options`` are further flags of its members."""

    rpc = "etcd"
    deployable = True
    lacks = SYNOD_TUNING
    has_own_options = True

    def describe(self) -> Deployment:
        shape, version = self.shape, self._version()
        return Deployment(
            target="etcd",
            label=self.entry.label or f"etcd {version}".strip(),
            protocol="raft",
            options=self._flags(),
            replicas=shape.replicas,
            durability="sync",
            sync_mode="its own",
            consistency=shape.consistency,
            topology=shape.topology,
            leader=shape.leader,
            driver=shape.runtime,
            placed=self.cluster is not None and bool(self.cluster.layout.places),
            version=version,
        )

    def _version(self) -> str:
        return image_version(self.shape.etcd_image) if self._given_image else installed_version()

    @property
    def _given_image(self) -> str:
        return self.shape.etcd_image if clusters.in_containers(self.shape) else ""

    def _flags(self) -> dict[str, Any]:
        return dict(self.entry.cluster.get("options", {}))  # the experiment's options are those of Synod's protocols

    def images(self) -> list[str]:
        return [self.shape.image or DEFAULT_IMAGE, self._image()]

    def _image(self) -> str:
        """Return the members' image, built if none was named; empty outside containers. Raises `DriverError`."""
        if not clusters.in_containers(self.shape):
            return ""
        return self.shape.etcd_image or build_etcd_image()

    def refusal(self, workload: Workload, faults: Sequence[Mapping[str, object]]) -> str:
        if not self._given_image and not installed_version():
            other = ", or name an image with --etcd-image" if clusters.in_containers(self.shape) else ""
            raise TargetUnavailable(f"etcd is not installed here (Debian: apt-get install etcd-server{other})")
        clusters.check_driver(self.shape, etcd_image=self._given_image)
        kinds = {str(fault.get("kind")) for fault in faults}
        if self.shape.durability != "sync":
            return "the etcd target supports only durability = sync"
        if lacking := sorted(kinds & FAULTS_INSIDE):
            return f"the etcd target has no fault {lacking[0]}, which Synod's replicas inject themselves"
        if kinds & ON_DISKS and clusters.in_containers(self.shape):
            return "etcd gets disk faults only with --driver process or namespace: its image cannot intercept syncs"
        if kinds & ON_DISKS and (reason := clusters.disk_fault_refusal(self.shape)):
            return reason
        if "partition" in kinds and self.shape.runtime == "process":
            return "etcd can be partitioned only with --driver docker or namespace, or with --hosts"
        if self.shape.consistency not in {"linearizable", "stale"}:
            return f"etcd has no reads by {self.shape.consistency}"
        if "add" in workload.shares or METADATA_KINDS & workload.shares.keys():
            return "etcd has no atomic increment"
        if workload.value.maximum > 1 << 20:
            return "etcd refuses requests beyond 1.5 MiB"
        return clusters.packet_shaping_refusal(self.shape, "etcd's links")

    def start(self, folder: Path) -> None:
        shape = self.shape
        try:
            self.cluster = Cluster.create(
                folder / "cluster",
                system="etcd",
                protocol="raft",
                replicas=shape.replicas,
                options=self._flags(),
                topology=shape.topology,
                base_port=0,
                driver=shape.driver,
                shaping=clusters.shaping_of(shape),
                congestion_control=shape.congestion_control,
                image=shape.image,
                etcd_image=self._image(),
                hosts=shape.hosts,
                disk_faults=clusters.intercepts_syncs(shape, self.faults),
            )
            self.cluster.claim()
            self.cluster.up()
        except (ClusterError, DriverError) as error:
            raise TargetError(str(error)) from None

    def place_leader(self) -> None:
        if self.cluster is not None:
            clusters.place_leader(self.cluster, self.shape)

    def url(self, region: str) -> str:
        assert self.cluster is not None
        return clusters.leader_first(self.cluster)

    def stop(self) -> None:
        if self.cluster is not None:
            cluster, self.cluster = self.cluster, None
            # On SIGTERM the leader spends 7 s handing over to members that are stopping too.
            clusters.destroy(cluster, timeout_s=0.0)

    def dead(self) -> list[str]:
        return clusters.dead(self.cluster)

    def logs(self, lines: int) -> dict[str, list[str]]:
        return clusters.logs(self.cluster, lines)

    def digests(self) -> Digests:
        assert self.cluster is not None
        running = {each.replica: each.client for each in self.cluster.status() if each.running}
        deadline = time.monotonic() + CATCH_UP_TIMEOUT_S
        while True:
            try:
                result = {
                    replica: _call(address, etcd_methods.HASH, etcd.HashKVRequest(), etcd.HashKVResponse)
                    for replica, address in running.items()
                }
            except grpc.RpcError as error:
                return "not compared", str(error)
            at = {reply.header.revision for reply in result.values()}
            if len(at) <= 1 or time.monotonic() > deadline:
                break
            time.sleep(POLL_S)
        detail = ", ".join(f"{number}: {reply.hash:08x} at {reply.header.revision}" for number, reply in result.items())
        if len(at) != 1:
            return "not compared", f"the members are not at one revision: {detail or 'none is running'}"
        return ("agree" if len({reply.hash for reply in result.values()}) == 1 else "differ"), detail

    def processes(self) -> dict[str, int]:
        return clusters.processes(self.cluster)

    def check_perf(self) -> str:
        """Run ``etcdctl check perf`` (1 000 clients, one minute). Return its summary, or "" without etcdctl."""
        program = shutil.which("etcdctl")
        if program is None:
            return ""
        done = subprocess.run(
            [program, "--endpoints", self.url(""), "check", "perf", "--load", "xl"],
            capture_output=True,
            text=True,
            check=False,
            timeout=120,
            env={**os.environ, "ETCDCTL_API": "3"},
        )
        text = (done.stdout + done.stderr).replace("\r", "\n")
        lines = [line.strip() for line in text.splitlines() if line.startswith(("PASS", "FAIL"))]
        return "; ".join(lines)


def _call(address: str, path: str, request: Any, reply: Any) -> Any:
    """Make one unary call on a new channel. Raises `grpc.RpcError`."""
    with grpc.insecure_channel(address, options=[("grpc.enable_http_proxy", 0)]) as channel:
        method = channel.unary_unary(path, type(request).SerializeToString, reply.FromString)
        return method(request, timeout=CALL_TIMEOUT_S)
