"""How long commands wait for concurrent ones in Mencius and in EPaxos.

These waits are chains: a command waits for another, which waits for a third. They have no closed form. So this module
draws a fixed sample of Poisson arrivals, and applies the protocol's ordering rule to their times and the links' delays.
No protocol code runs, and equal arguments give equal results. The mean is over *probes*, commands that arrive at evenly
spaced times and are not part of the sample, so a replica without traffic has a latency too.

Replicas are indexes from 0, times are in ms, and a matrix is indexed by sender and then by receiver.
"""

from __future__ import annotations

from functools import cache
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

Times: TypeAlias = NDArray[np.float64]
Indexes: TypeAlias = NDArray[Any]

COMMANDS: Final = 1000
PROBES: Final = 300

SPAN_TRIPS_MIN: Final = 20
"""A sample lasts at least this many of the longest round trips. A higher rate is lowered until it does."""

CHAIN_MAX: Final = 128
"""Dependencies are followed this far, which is EPaxos's default window of instances."""


class _Sample(NamedTuple):
    times: Times
    sources: Indexes
    """For each command, an index into the rates."""
    probes: Times


@cache
def _random_numbers() -> tuple[Times, Times]:
    """Return arrival times at a rate of 1, and for each a uniform number."""
    draw = np.random.Generator(np.random.Philox(key=1))
    return np.sort(draw.uniform(0, COMMANDS, COMMANDS)), (draw.permutation(COMMANDS) + 0.5) / COMMANDS


def _draw(rates: Times, hops: Times) -> _Sample:
    """Draw the commands of sources with these rates per second, of which at least one is positive."""
    unit_times, uniforms = _random_numbers()
    span_ms = max(1e3 * COMMANDS / rates.sum(), SPAN_TRIPS_MIN * 2 * hops.max())
    sources = np.searchsorted(np.cumsum(rates) / rates.sum(), uniforms)
    # The probes stay clear of both ends, where commands lack predecessors or successors.
    return _Sample(unit_times * span_ms / COMMANDS, sources, np.linspace(0.1, 0.9, PROBES) * span_ms)


def _latest(times: Times, limits: Times) -> Times:
    """Return for each limit the latest of the sorted ``times`` that is not after it, or minus infinity."""
    return np.asarray(np.concatenate(([-np.inf], times))[np.searchsorted(times, limits, side="right")])


# -------------------------------------------------------------------------------------------------------------- Mencius


def mencius_ms(rates: Times, hops: Times, commits: Times, skips: Times) -> Times:
    """Return the mean time from a command's arrival at each replica to its execution there.

    A command takes the first round that its replica does not know to be in use. It is executed once the logs before
    its own have passed that round, and the others the round before. A log passes a round with a command of its own, or
    with a skip when its leader learns of another's command.

    ``commits`` is the time from a replica's proposal until another knows the decision. ``skips`` is the same for a
    skip that the other waits for, whose votes it may get directly.
    """
    count = len(rates)
    if not rates.any():
        return np.array([max(commits[at, at], *(hops[at, :at] + skips[:at, at]), 0.0) for at in range(count)])
    times, origins, probes = _draw(rates, hops)
    rounds = _assign_rounds(times, origins, hops)
    # issued[r + 1, k] is when replica k first issues a command in round r or later. Round -1 is over from the start.
    issued = np.full((rounds.max() + 3, count), np.inf)
    issued[rounds + 1, origins] = times
    issued = np.minimum.accumulate(issued[::-1])[::-1]
    passed = (issued[:, :, None] + hops).min(axis=1)
    passed[0] = -np.inf
    own_times = [times[origins == at] for at in range(count)]
    means = []
    for at in range(count):
        row = np.searchsorted(passed[:, at], probes, side="right")
        executed = probes + commits[at, at]
        for peer in (peer for peer in range(count) if peer != at):
            needed = row if peer < at else row - 1
            caused = np.minimum(probes, issued[needed, at]) + hops[at, peer]
            proposed = np.minimum(caused, passed[needed, peer])
            learned = proposed + np.where(caused <= proposed, skips[peer, at], commits[peer, at])
            # A log is learned in order, and its commands only by their commits.
            committed = _latest(own_times[peer], proposed) + commits[peer, at]
            learned = np.maximum(learned, committed)
            executed = np.maximum(executed, learned)
        means.append((executed - probes).mean())
    return np.array(means)


def _assign_rounds(times: Times, origins: Indexes, hops: Times) -> Indexes:
    """Give each command the round after the latest that its replica knows of."""
    known = []  # for each replica and command, the position of that replica's latest known command, or -1
    for sender in range(len(hops)):
        positions = np.flatnonzero(origins == sender)
        received = np.searchsorted(times[positions], times - hops[sender, origins], side="left")
        known.append(np.concatenate(([-1], positions))[received].tolist())
    rounds = [-1] * (len(times) + 1)
    for position, latest in enumerate(zip(*known, strict=True)):
        rounds[position] = 1 + max(map(rounds.__getitem__, latest))
    return np.array(rounds[:-1])


# --------------------------------------------------------------------------------------------------------------- EPaxos


class EPaxosPaths(NamedTuple):
    """The times of EPaxos's commands without contention."""

    hops: Times
    fast: Times
    """For each replica, from a command's arrival to its durable decision on the fast path."""
    accept: Times
    """What the slow path adds to that."""
    quorums: Times
    """For each replica, nonzero at the replicas whose replies decide between the two paths, with itself."""
    sync_ms: float


def epaxos_ms(write_rates: Times, read_rates: Times, paths: EPaxosPaths) -> tuple[Times, Times]:
    """Return each replica's mean time to execute a write, and a read, of one key that has these rates per second.

    A command depends on the interfering ones that reach a member of its quorum before it does. It takes the slow path
    if its own replica did not know one of them. It is executed once all its dependencies, and theirs, are decided.
    """
    count, hops = len(write_rates), paths.hops
    times, sources, probes = _draw(np.concatenate((write_rates, read_rates)), hops)
    # The probes follow the sample in the same arrays. They depend on its commands, but none of those on them.
    probe_sources = np.repeat(np.arange(2 * count), PROBES)
    all_times, all_sources = np.concatenate((times, np.tile(probes, 2 * count))), np.append(sources, probe_sources)
    origins, is_write = all_sources % count, all_sources < count
    # A command of j that arrives up to reach[i, j] after one of i still precedes it at a member of i's quorum.
    reach = np.where(paths.quorums[:, None, :], hops[:, None, :] - hops[None, :, :], -np.inf).max(axis=2)

    dependencies = np.full((2 * count, len(all_times)), -1)
    is_slow = np.zeros(len(all_times), dtype=bool)
    executed = np.full(len(all_times), -np.inf)
    for source in np.unique(sources).tolist():
        positions, peer = np.flatnonzero(sources == source), source % count
        reached = all_times + reach[origins, peer]
        found = np.searchsorted(times[positions], reached, side="left")
        found *= is_write | (source < count)  # two reads do not interfere
        dependencies[source] = np.concatenate(([-1], positions))[found]
        their_times = np.concatenate(([-np.inf], times[positions]))[found]
        is_unknown = their_times + hops[peer, origins] > all_times
        is_slow |= is_unknown
        # A probe would also force a dependency onto the slow path, if it reached that one's quorum first.
        forces = (all_times < their_times + reach[peer, origins]) & (all_times + hops[origins, peer] > their_times)
        forced = their_times + paths.fast[peer] + paths.accept[peer] + hops[peer, origins] + paths.sync_ms
        executed = np.maximum(executed, np.where(forces & (origins != peer), forced, -np.inf))

    decided = all_times + paths.fast[origins] + is_slow * paths.accept[origins]
    learned = decided[:COMMANDS, None] + (hops + paths.sync_ms * (1 - np.eye(count)))[origins[:COMMANDS]]
    closed = _close_over(learned, dependencies[:, :COMMANDS])
    executed = np.maximum(np.maximum(executed, decided), closed[dependencies, origins].max(axis=0))
    means = (executed - all_times)[COMMANDS:].reshape(2 * count, PROBES).mean(axis=1)
    return means[:count], means[count:]


def _close_over(learned: Times, dependencies: Indexes) -> Times:
    """Return when each replica knows the decisions of a command and of all that it depends on, directly or not.

    The result has a last row of minus infinity, for the index -1.
    """
    closed = np.vstack((learned, np.full(learned.shape[1], -np.inf)))
    for _ in range(CHAIN_MAX):
        wider = np.maximum(closed[:-1], closed[dependencies].max(axis=0))
        if np.array_equal(wider, closed[:-1]):
            break
        closed[:-1] = wider
    return closed
