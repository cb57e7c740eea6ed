"""The ``synod top`` command: a live table of replica status and throughput.

Each row combines `Admin.Status` with the change in `Admin.Metrics` since the previous sample. An unreachable replica
keeps its row, with the reason.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Mapping, Sequence

import click
import msgspec
from prometheus_client.parser import text_string_to_metric_families

from deploy.administration import admin
from deploy.administration.members import STATUS_TIMEOUT_S, crawl
from replica.client.errors import InvalidArgument
from replica.client.status import warnings_of
from replica.client.transport.addresses import Addresses
from replica.client.transport.grpc import parse_endpoints
from replica.text.output import json_text
from replica.wire.v1 import admin_pb2
from synod.cli.arguments import Duration, is_given
from synod.cli.connection import client_options, connection_options
from synod.cli.exit_status import NOT_DONE, fail
from synod.cli.status import describe_health, table

CLEAR = "\x1b[H\x1b[J"

HEADINGS = (
    "REPLICA", "ENDPOINT", "ROLE", "BALLOT", "EPOCH", "APPLIED", "LAG", "WRITES/S", "READS/S", "SYNC MS", "INBOX",
    "QUEUED", "IN FLIGHT", "NATIVE READS", "NATIVE CLIENTS", "WATCHES", "MEMORY MB", "PROBLEM",
)  # fmt: skip


class ReplicaSample(msgspec.Struct, kw_only=True):
    """One sample of a replica. Rates cover the time since the previous sample, and are 0 in the first."""

    endpoint: str
    replica: int = 0
    role: str = ""
    ballot: str = ""
    epoch: int = 0
    applied: int = 0
    lag: int = 0
    """Positions that some replica knows to be decided and this one has not applied."""
    writes_per_s: float = 0.0
    reads_per_s: float = 0.0
    sync_ms: float = 0.0
    """Mean sync latency since the previous sample."""
    inbox: int = 0
    queued: int = 0
    in_flight: int = 0
    reads_waiting: int = 0
    clients: int = 0
    watches: int = 0
    memory_mb: float = 0.0
    problem: str = ""
    warnings: tuple[str, ...] = ()

    def row(self) -> tuple[str, ...]:
        """Format the sample as a table row."""
        if not self.replica:
            return ("?", self.endpoint, *["-"] * (len(HEADINGS) - 3), self.problem)
        return (
            *(str(self.replica), self.endpoint, self.role, self.ballot, str(self.epoch), str(self.applied)),
            *(str(self.lag), f"{self.writes_per_s:.0f}", f"{self.reads_per_s:.0f}", f"{self.sync_ms:.2f}"),
            *(str(self.inbox), str(self.queued), str(self.in_flight), str(self.reads_waiting)),
            *(str(self.clients), str(self.watches), f"{self.memory_mb:.0f}"),
            describe_health(self.problem, self.warnings),
        )


class Sampler:
    """Samples the replicas of a cluster, and keeps their previous counters to compute rates."""

    def __init__(
        self, endpoints: Sequence[str], access: admin.Access = admin.OPEN, timeout_s: float = STATUS_TIMEOUT_S
    ) -> None:
        self._timeout_s = timeout_s
        self._endpoints = endpoints
        self._access = access
        self._before: dict[str, tuple[float, Mapping[str, float]]] = {}

    def sample(self) -> list[ReplicaSample]:
        """Sample the given endpoints and all members that they report."""
        found: dict[str, ReplicaSample] = {}

        def fetch(endpoint: str) -> admin_pb2.StatusReply | None:
            found[endpoint], reply = self._fetch(endpoint)
            return reply

        crawled = crawl(self._endpoints, fetch)
        for endpoint, sample in found.items():
            if sample.replica and crawled[endpoint] is None:
                found[endpoint] = ReplicaSample(endpoint=endpoint, problem="another cluster answers")
        replies = crawled.values()
        decided = max((reply.decided for reply in replies if reply is not None), default=0)
        for sample in found.values():
            if sample.replica:
                sample.lag = max(0, decided - sample.applied)
        return sorted(found.values(), key=lambda sample: (sample.replica == 0, sample.replica, sample.endpoint))

    def _fetch(self, endpoint: str) -> tuple[ReplicaSample, admin_pb2.StatusReply | None]:
        try:
            reply = admin.status(endpoint, timeout_s=self._timeout_s, access=self._access)
            # A replica that waits to join has no epoch, and gives out no metrics.
            text = admin.metrics(endpoint, timeout_s=self._timeout_s, access=self._access) if reply.epoch else ""
            counters = counters_of(text)
        except admin.AdminError as error:
            return ReplicaSample(endpoint=endpoint, problem=str(error)), None
        now = time.monotonic()
        before_at, before = self._before.get(endpoint, (now, counters))
        self._before[endpoint] = now, counters
        passed = now - before_at

        def since(name: str) -> float:
            return max(0.0, counters.get(name, 0.0) - before.get(name, 0.0))

        def gauge(name: str) -> int:
            return int(counters.get(f"synod_{name}", 0.0))

        syncs = since("synod_sync_seconds_count")
        sample = ReplicaSample(
            endpoint=endpoint,
            replica=reply.replica,
            role=reply.role,
            ballot=reply.ballot,
            epoch=reply.epoch,
            applied=reply.applied,
            writes_per_s=since("synod_operations_applied_total") / passed if passed else 0.0,
            reads_per_s=since("synod_reads_served_total") / passed if passed else 0.0,
            sync_ms=1000 * since("synod_sync_seconds_sum") / syncs if syncs else 0.0,
            inbox=gauge("received_waiting"),
            queued=gauge("protocol_queued"),
            in_flight=gauge("operations_in_flight"),
            reads_waiting=gauge("reads_waiting"),
            clients=gauge("sessions_attached"),
            watches=gauge("watches"),
            memory_mb=gauge("resident_bytes") / (1 << 20),
            problem=reply.problem,
            warnings=warnings_of(reply),
        )
        return sample, reply


def counters_of(exposition: str) -> dict[str, float]:
    """Parse the unlabelled samples of a Prometheus exposition."""
    return {
        sample.name: sample.value
        for family in text_string_to_metric_families(exposition)
        for sample in family.samples
        if not sample.labels
    }


@click.command()
@click.option(
    "--interval", "interval_s", type=Duration(min=0.1, max=86_400), default=1.0, show_default=True, help="Period."
)
@click.option("--count", type=click.IntRange(min=0), default=0, help="Number of samples; 0 runs until Ctrl-C.")
@connection_options
def top(
    *,
    interval_s: float,
    count: int,
    endpoints: str,
    timeout_s: float,
    as_json: bool,
    tls_authority: str,
    tls_certificate: str,
    tls_key: str,
    token: str,
) -> None:
    """Show live replica status: role, ballot, lag, throughput and queues.

    Rates cover the time since the previous sample. With --json, print one line per sample. If no replica answers
    the last sample of --count, the exit status is 5.
    """
    try:
        tls = client_options(
            endpoints=endpoints, tls_authority=tls_authority, tls_certificate=tls_certificate, tls_key=tls_key
        )
        access = admin.Access(
            authority=tls["tls_authority"], certificate=tls["tls_certificate"], key=tls["tls_key"], token=token
        )
        sampler = Sampler(
            Addresses(endpoints, parse_endpoints).now(),
            access,
            timeout_s if is_given("timeout_s") else STATUS_TIMEOUT_S,
        )
    except InvalidArgument as error:
        raise click.BadParameter(error.reason, param_hint="--endpoints") from None
    try:
        for samples in _samples(sampler, interval_s, count):
            if as_json:
                click.echo(json_text([msgspec.to_builtins(sample) for sample in samples]))
                continue
            if sys.stdout.isatty():
                click.echo(CLEAR, nl=False)
            for line in table([HEADINGS, *(sample.row() for sample in samples)]):
                click.echo(line)
    except KeyboardInterrupt:
        return
    if not any(sample.replica for sample in samples):
        fail("no replica answers", NOT_DONE)


def _samples(sampler: Sampler, interval_s: float, count: int) -> Iterator[list[ReplicaSample]]:
    taken = 0
    while True:
        yield sampler.sample()
        taken += 1
        if taken == count:
            return
        time.sleep(interval_s)
