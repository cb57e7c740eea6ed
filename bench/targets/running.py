"""Benchmark targets for a Synod or etcd cluster that is already running (``synod bench run --endpoints``).

The benchmark neither starts nor stops it, injects no faults, and touches only the keys of one `KeySpace`. Each run gets
an empty part of that space. With reuse, all runs share the loaded keys instead, and the generator resets those that the
history covers.
"""

from __future__ import annotations

import asyncio
import math
import socket
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from bench.load import etcd_methods
from bench.load.clients import Credentials, EtcdClient
from bench.load.generator import GeneratorSpec
from bench.results import Deployment, Durability
from bench.shaping import shaped_url
from bench.suites.config import ClusterShape, TargetEntry
from bench.targets.base import Digests, Target, TargetError
from bench.targets.key_space import KeySpace
from bench.targets.synod import SynodTarget
from bench.workloads.config import METADATA_KINDS, Workload
from replica.client import SynodError
from replica.client.port import PortOptions
from replica.client.session.nearest import equally_near
from replica.client.transport.grpc import GrpcPort
from replica.consensus.interface import Capabilities
from replica.rpc import RpcError, Status
from replica.text.addresses import split_address
from replica.text.plurals import counted
from replica.wire.etcd import rpc_pb2 as etcd

PROBE_TIMEOUT_S: Final = 5.0
HANDSHAKES: Final = 5

UNORDERED_KEYS_MAX: Final = 1_000_000
"""Without ranges every key of the workload is deleted singly, whether it was written or not."""


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """What a running cluster reports about itself."""

    rpc: str
    endpoints: str
    """The given endpoints; for etcd's API the leader's comes first, to avoid a forwarding hop."""
    protocol: str = ""
    """Empty behind etcd's API."""
    replicas: int
    durability: Durability = "sync"
    sync_mode: str = ""
    version: str = ""


def identify(endpoints: str, credentials: Credentials, rpc: str = "") -> Identity:
    """Query the cluster through ``rpc``; by default through Synod's API, or else etcd's. Raises `TargetError`."""
    problems = []
    for name, title, probe in (("session", "Synod's", _identify_synod), ("etcd", "etcd's", _identify_etcd)):
        if rpc in {"", name}:
            try:
                return asyncio.run(probe(endpoints, credentials))
            except (SynodError, RpcError, OSError, ValueError) as error:
                problems.append(f"through {title} API: {error}")
    raise TargetError(f"no cluster can be used at {endpoints}; nothing was written ({'; '.join(problems)})")


async def _identify_synod(endpoints: str, credentials: Credentials) -> Identity:
    files = {name: getattr(credentials, name) for name in ("tls_authority", "tls_certificate", "tls_key", "token")}
    port = GrpcPort(endpoints, PortOptions(**files))
    try:
        calls = (asyncio.wait_for(port.status(each), PROBE_TIMEOUT_S) for each in endpoints.split(","))
        replies = await asyncio.gather(*calls, return_exceptions=True)
    finally:
        await port.close()
    statuses = [each for each in replies if not isinstance(each, BaseException)]
    if not statuses:
        raise ConnectionError(str(replies[0]) or f"no answer within {PROBE_TIMEOUT_S:g} s")
    latest = max(statuses, key=lambda each: each.epoch)
    return Identity(
        rpc="session",
        endpoints=endpoints,
        protocol=latest.protocol,
        replicas=len(latest.members),
        durability="none" if latest.durability == "none" else "sync",
        sync_mode=latest.sync_mode,
        version=latest.version,
    )


async def _identify_etcd(endpoints: str, credentials: Credentials) -> Identity:
    addresses = endpoints.split(",")
    replies = await asyncio.gather(*(_query_member(each, credentials) for each in addresses), return_exceptions=True)
    members = {address: reply for address, reply in zip(addresses, replies, strict=True) if isinstance(reply, tuple)}
    if not members:
        assert isinstance(replies[0], BaseException)
        raise replies[0]
    order = sorted(addresses, key=lambda each: (each not in members, each in members and not members[each][0]))
    _, version, replicas = members[order[0]]
    return Identity(rpc="etcd", endpoints=",".join(order), replicas=replicas, sync_mode="its own", version=version)


async def _query_member(address: str, credentials: Credentials) -> tuple[bool, str, int]:
    """Return whether the member leads, its version, and the size of its cluster."""
    client = EtcdClient(
        address, consistency="linearizable", timeout_s=PROBE_TIMEOUT_S, in_flight=1, credentials=credentials
    )
    try:
        await client.open()
        status = etcd.StatusResponse()
        try:
            status.ParseFromString(await client.call(etcd_methods.STATUS))
        except RpcError as error:
            if error.status is not Status.PERMISSION_DENIED:
                raise
        members = etcd.MemberListResponse.FromString(await client.call(etcd_methods.MEMBER_LIST)).members
        return bool(status.leader) and status.leader == status.header.member_id, status.version, len(members)
    finally:
        await client.close()


def _connect_time_s(address: str) -> float:
    """Return the shortest of a few TCP handshakes; infinite if there is none."""
    best_s = math.inf
    with suppress(OSError, ValueError):
        for _ in range(HANDSHAKES):
            began = time.monotonic()
            with socket.create_connection(split_address(address), PROBE_TIMEOUT_S):
                best_s = min(best_s, time.monotonic() - began)
    return best_s


class RunningTarget(Target):
    """A running Synod cluster, through its own API."""

    rpc = "session"

    def __init__(self, entry: TargetEntry, shape: ClusterShape) -> None:
        super().__init__(entry, shape)
        self._identity = Identity(rpc=self.rpc, endpoints=shape.endpoints, replicas=shape.replicas)
        self._loading = ""
        self._like: SynodTarget | None = None
        """A cluster of the same protocol, which knows what that supports and promises."""
        if self.rpc == "session":
            self._like = SynodTarget(entry, shape)
            self.revisions, self.linearizable = self._like.revisions, self._like.linearizable

    @property
    def capabilities(self) -> Capabilities | None:
        return None if self._like is None else self._like.capabilities

    @property
    def space(self) -> KeySpace:
        """The keys that the benchmark may use."""
        return KeySpace(
            endpoints=self._identity.endpoints,
            rpc=self.rpc,
            credentials=self.credentials,
            root=self.shape.prefix,
            name=self.shape.key_space,
            ranges=self.ordered,
            consistency="linearizable" if self.linearizable else "stale",
        )

    def describe(self) -> Deployment:
        return Deployment(
            target=self.entry.target,
            label=self.entry.label or self.entry.target,
            protocol=self.entry.protocol,
            replicas=self.shape.replicas,
            durability=self.shape.durability,
            sync_mode=self._identity.sync_mode,
            consistency=self.shape.consistency,
            driver="running",
            version=self._identity.version,
        )

    def refusal(self, workload: Workload, faults: Sequence[Mapping[str, object]]) -> str:
        kinds = workload.shares.keys()
        if not self.shape.endpoints or not self.shape.key_space:
            return "this target is chosen by `synod bench run --endpoints`"
        if faults or self.shape.topology:
            return "a running cluster gets no faults and no topology"
        if self.shape.reuse and METADATA_KINDS & kinds:
            return "metadata workloads load no data that could be reused"
        if self._like is None:
            if self.shape.consistency not in {"linearizable", "stale"}:
                return f"etcd's API has no reads by {self.shape.consistency}"
            return "etcd's API has no atomic increment" if {"add", *METADATA_KINDS} & kinds else ""
        if not self.ordered and self.shape.reuse:
            return f"{self.entry.protocol} has no total order, which resetting the checked keys for --reuse needs"
        if not self.ordered and ({"insert", *METADATA_KINDS} & kinds or workload.keys > UNORDERED_KEYS_MAX):
            return (
                f"{self.entry.protocol} has no ranges, so only a fixed set of up to {UNORDERED_KEYS_MAX} keys can be "
                "removed afterwards"
            )
        return self._like.refusal(workload, faults)

    def start(self, folder: Path) -> None:
        self._identity = identify(self.shape.endpoints, self.credentials, self.rpc)

    def prepare(self, specs: list[GeneratorSpec]) -> list[GeneratorSpec]:
        space, workload = self.space, specs[0].workload
        claim = space.read_claim()
        if claim is None or not claim.process:
            raise TargetError(f"{space.prefix} is no longer claimed by this benchmark")
        self._loading = f"{counted(workload.keys, 'key')} of {workload.value.bytes} bytes" if self.shape.reuse else ""
        reuse = bool(claim.loaded) and claim.loaded == self._loading
        prefix = space.prefix if self.shape.reuse else f"{space.prefix}{claim.runs}/"
        if reuse:
            space.clear(claim, f"{prefix}{workload.keys:010d}".encode())  # earlier runs' inserts and counters
        else:
            space.write_claim(replace(claim, loaded=""))
            space.clear(claim)
            stems = [prefix, *([f"{prefix}n"] if "add" in workload.shares else [])]
            space.write_claim(replace(claim, loaded="", runs=claim.runs + 1, stems=stems, keys=workload.keys))
        return [replace(spec, prefix=prefix, reuse=reuse, credentials=self.credentials) for spec in specs]

    def preloaded(self) -> None:
        if self._loading and (claim := self.space.read_claim()) is not None:
            self.space.write_claim(replace(claim, loaded=self._loading))

    def url(self, region: str) -> str:
        return self._identity.endpoints

    def nearest_urls(self, region: str) -> list[str]:
        addresses = self._identity.endpoints.split(",")
        nearest = equally_near({address: _connect_time_s(address) for address in addresses})
        orders = [dict.fromkeys([first, *nearest, *addresses], "") for first in nearest]
        if self.rpc == "etcd":
            return [",".join(order) for order in orders]
        return [shaped_url(order, region="", topology="", home=True) for order in orders] if len(addresses) > 1 else []

    def stop(self) -> None:
        return

    def dead(self) -> list[str]:
        return []

    def logs(self, lines: int) -> dict[str, list[str]]:
        return {}

    def digests(self) -> Digests:
        return "not compared", "the replicas of a running cluster hold other data too"


class RunningEtcdTarget(RunningTarget):
    """A running etcd cluster, or a Synod cluster through its etcd gateway."""

    rpc = "etcd"
