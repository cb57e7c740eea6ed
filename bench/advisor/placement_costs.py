"""The mean latency of a call on an idle cluster, for all placements at once.

For a leader that can be placed, this is `bench.model.request_latency` on arrays, and a test compares the two. Waiting
for other requests only adds to it, so it is a lower bound. For other protocols it only orders the search.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from bench.model.request_latency import MODELLED, RequestLatency, configuration_of
from replica.client.session.nearest import NEARER_SHARE
from replica.client.session.routing import GAIN_MIN_S, LINEARIZABLE_SHARE
from replica.consensus.membership import quorums_of

from .call_costs import MESSAGE_MS, mean_cost
from .candidates import Candidate
from .scenario import Scenario

Indices: TypeAlias = NDArray[Any]
Times: TypeAlias = NDArray[np.float64]

CHUNK_ROWS: Final = 2048
"""Placements that are computed together, which bounds the memory."""


def has_lower_bound(candidate: Candidate) -> bool:
    """Return True if no prediction of this protocol is below its cost."""
    return bool(candidate.leader) and candidate.protocol in MODELLED


class _Paths(NamedTuple):
    """What a protocol's latency depends on. The numbers are replicas whose replies are awaited, with the leader."""

    write_acks: int
    read_acks: int
    local_reads: bool
    follower_reads: bool
    follower_writes: bool


class PlacementCosts:
    """Costs of the placements ``rows``, each of which has a position in ``sites`` for each replica."""

    def __init__(self, scenario: Scenario, sites: Sequence[str], rows: Indices) -> None:
        self._scenario, self._rows = scenario, rows
        trip, delay = scenario.topology.round_trip, scenario.topology.delay
        self._hops_ms = np.array([[delay(one, other) for other in sites] for one in sites]) + MESSAGE_MS
        self._between_ms = np.array([[trip(one, other) for other in sites] for one in sites]) + 2 * MESSAGE_MS
        self._clients_ms = (
            np.array([[trip(one, other) for other in sites] for one in scenario.clients]) + 2 * MESSAGE_MS
        )
        self._shares = np.array(list(scenario.clients.values()))
        mean_call = mean_cost(scenario.workload.shares)
        self._writes, self._reads, self._local_reads, _ = mean_call
        self._work_ms = mean_call.latency_ms(RequestLatency(write_ms=0.0, read_ms=0.0, local_read_ms=0.0))

    def of(self, candidate: Candidate) -> Times:
        """Return the costs of a protocol by placement and leading replica; one column if it has no such leader."""
        paths = _paths_of(candidate) if candidate.leader else None
        chunks = (self._rows[first : first + CHUNK_ROWS] for first in range(0, len(self._rows), CHUNK_ROWS))
        return np.concatenate([self._leaderless(rows) if paths is None else self._led(rows, paths) for rows in chunks])

    @cached_property
    def degraded_ms(self) -> Times:
        """For each placement, the latency of a write with the worst leader and the slowest quorum."""
        to_leader_ms, worst_ms = self._shares @ self._clients_ms, np.zeros(len(self._rows))
        for leaders in self._rows.T:
            farthest_ms = self._between_ms[leaders[:, None], self._rows].max(axis=1)
            worst_ms = np.maximum(worst_ms, to_leader_ms[leaders] + farthest_ms)
        return worst_ms

    def _trips(self, rows: Indices) -> tuple[Times, Times, Times]:
        """Return each placement's round trips from clients to replicas and between replicas, and its gateways' cost."""
        clients_ms = self._clients_ms[:, rows].transpose(1, 0, 2)
        peers_ms = self._between_ms[rows[:, :, None], rows[:, None, :]]
        gateways_ms = np.zeros(len(rows))
        if self._scenario.purpose == "etcd":  # the nearest replica makes the requests for the client
            trips = self._writes + self._reads + self._local_reads
            gateways_ms = trips * (clients_ms.min(axis=2) - 2 * MESSAGE_MS) @ self._shares
            clients_ms = np.take_along_axis(peers_ms, clients_ms.argmin(axis=2)[:, :, None], axis=1)
        return clients_ms, peers_ms * (1 - np.eye(rows.shape[1])), gateways_ms

    def _led(self, rows: Indices, paths: _Paths) -> Times:
        leader_ms, peers_ms, gateways_ms = self._trips(rows)
        replies_ms = np.sort(peers_ms, axis=2)[:, None, :, :]
        nearest_ms = leader_ms.min(axis=2, keepdims=True)
        is_nearer = nearest_ms < np.minimum(NEARER_SHARE * leader_ms, leader_ms - 1e3 * GAIN_MIN_S)
        read_ms = nearby_ms = np.where(is_nearer, nearest_ms, leader_ms)
        write_ms = leader_ms + replies_ms[..., paths.write_acks - 1] + self._scenario.sync_ms
        if paths.follower_writes:
            nearby_ms = np.broadcast_to(nearest_ms, leader_ms.shape)
            forwarded_ms = self._forwarded_ms(rows, paths.write_acks) + self._scenario.sync_ms
            write_ms = nearby_ms + np.take_along_axis(forwarded_ms, leader_ms.argmin(axis=2)[:, :, None], axis=1)
        if not paths.local_reads:
            all_ms, fewer_ms = replies_ms[..., paths.read_acks - 1], replies_ms[..., max(0, paths.read_acks - 2)]
            detour_ms = np.take_along_axis(peers_ms, leader_ms.argmin(axis=2)[:, :, None], axis=1)
            at_follower_ms = nearby_ms + detour_ms + np.where(detour_ms > fewer_ms, fewer_ms, all_ms)
            at_follower = paths.follower_reads & (nearby_ms <= LINEARIZABLE_SHARE * leader_ms)
            read_ms = np.where(at_follower | paths.follower_writes, at_follower_ms, leader_ms + all_ms)
        calls_ms = self._writes * write_ms + self._reads * read_ms + self._local_reads * nearby_ms
        costs_ms: Times = self._shares @ calls_ms + gateways_ms[:, None] + self._work_ms
        return costs_ms

    def _forwarded_ms(self, rows: Indices, acks: int) -> Times:
        """Return the time until a forwarded command has ``acks`` votes, by placement, forwarding replica and leader."""
        out_ms = self._hops_ms[rows[:, :, None], rows[:, None, :]] * (1 - np.eye(rows.shape[1]))
        back_ms = out_ms.transpose(0, 2, 1)
        votes_ms = np.sort(out_ms[:, None, :, :] + back_ms[:, :, None, :], axis=3)[..., acks - 1]
        total_ms: Times = out_ms + np.maximum(back_ms, votes_ms)
        return total_ms

    def _leaderless(self, rows: Indices) -> Times:
        """Estimate a command as the nearest replica's wait for somewhere between a majority and all."""
        clients_ms, peers_ms, gateways_ms = self._trips(rows)
        command_ms = np.sort(peers_ms, axis=2)[:, :, rows.shape[1] // 2 :].mean(axis=2)
        waits_ms = np.take_along_axis(command_ms, clients_ms.argmin(axis=2), axis=1)
        nearest_ms = clients_ms.min(axis=2)
        calls_ms = (self._writes + self._reads) * (nearest_ms + waits_ms) + self._local_reads * nearest_ms
        costs_ms: Times = (calls_ms @ self._shares + gateways_ms)[:, None]
        return costs_ms


def _paths_of(candidate: Candidate) -> _Paths:
    capabilities, count = candidate.spec.capabilities, len(candidate.placement)
    quorums = quorums_of(candidate.spec, configuration_of(candidate.protocol, candidate.placement, candidate.options))
    return _Paths(
        write_acks=count if capabilities.local_reads else quorums.phase2_size,
        read_acks=count - quorums.phase1_size + 1,
        local_reads=capabilities.local_reads,
        follower_reads=capabilities.follower_reads,
        follower_writes=capabilities.follower_writes,
    )
