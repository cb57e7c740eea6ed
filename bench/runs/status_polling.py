"""Polls the status of real replicas during a run with faults, for `bench.results.recovery`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import Final

from bench.load import etcd_methods
from bench.load.measurements import Window
from bench.results.recovery import CommitLog
from bench.suites.faults import RECONFIGURATIONS, Fault
from bench.targets import Target
from bench.targets.synod import SynodTarget
from deploy.configuration.layout import ClusterLayout, ReplicaLayout
from replica.rpc import Channel, RpcError
from replica.wire.etcd import rpc_pb2 as etcd
from replica.wire.v1 import admin_pb2

POLL_S: Final = 0.02
"""The resolution of a recovery time. It costs a replica as many requests as a canary's reads do."""

TIMEOUT_S: Final = 2.0

_STATUS: Final = f"/{admin_pb2.DESCRIPTOR.services_by_name['Admin'].full_name}/Status"


class StatusPoller:
    """Feeds a `CommitLog`. Each replica has its own loop, so that a silent one delays no other."""

    def __init__(self, layout: ClusterLayout, commits: CommitLog) -> None:
        self._layout = layout
        self.commits = commits

    async def poll(self, window: Window) -> None:
        """Poll until cancelled."""
        async with asyncio.TaskGroup() as group:
            for entry in self._layout.replicas:
                group.create_task(self._poll_replica(entry, window.start))

    async def _poll_replica(self, entry: ReplicaLayout, start: float) -> None:
        while True:
            channel = Channel(entry.client, None, keepalive_s=None)
            try:
                while True:
                    leads, term, position = await self._read(channel)
                    at_s = time.monotonic() - start
                    self.commits.observe(at_s, entry.replica, leads=leads, term=term, position=position)
                    await asyncio.sleep(POLL_S)
            except (RpcError, OSError):
                await asyncio.sleep(POLL_S)
            finally:
                await channel.close()

    async def _read(self, channel: Channel) -> tuple[bool, str, int]:
        if self._layout.system == "etcd":
            member = etcd.StatusResponse.FromString(await channel.unary(etcd_methods.STATUS, b"", timeout_s=TIMEOUT_S))
            return member.leader == member.header.member_id, str(member.raftTerm), member.raftIndex
        status = admin_pb2.StatusReply.FromString(await channel.unary(_STATUS, b"", timeout_s=TIMEOUT_S))
        return status.accepting and status.leader == status.replica, status.ballot, status.applied


def create_poller(target: Target, faults: Sequence[Fault]) -> StatusPoller | None:
    """Return a poller if the run has faults, and the cluster has one log and the same members throughout."""
    if target.cluster is None or not faults or any(fault.kind in RECONFIGURATIONS for fault in faults):
        return None
    if not isinstance(target, SynodTarget):
        return StatusPoller(target.cluster.layout, CommitLog(by_election=True))
    capabilities = target.spec.capabilities
    return StatusPoller(target.cluster.layout, CommitLog.of(capabilities)) if capabilities.total_order else None
