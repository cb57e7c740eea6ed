"""Helpers that run seeds and return what happened, so that a test can assert that its scenario occurred."""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from replica.consensus.interface import ProtocolSpec, ReplicaId, Send
from replica.simulation import Report, run
from replica.simulation.invariants.registry import create_default_checker
from replica.simulation.survey import Survey

DEFERRALS = (
    "applies deferred until the timer",
    "events deferred until the timer",
    "frames held by pacing",
    "reads answered speculatively",
)
"""The counters of the scheduler's savings, which a long campaign of Raft or MultiPaxos must reach."""


class SentMessage(NamedTuple):
    sender: ReplicaId
    to: tuple[ReplicaId, ...]
    message: Any


def survey_until(counters: Sequence[str], seeds: Iterable[int], *arguments: Any, **settings: Any) -> Survey:
    """Run seeds until all the ``counters`` are non-zero. The other arguments are those of `run`."""
    survey = Survey()
    for seed in seeds:
        survey.add(run(seed, *arguments, **settings))
        if not survey.missing(counters):
            break
    return survey


def run_observed(seed: int, spec: ProtocolSpec, replicas: int, **settings: Any) -> tuple[Report, list[SentMessage]]:
    """Run a seed under the protocol's invariant checker. Return the report and every message, in order."""
    checker = create_default_checker(spec)
    check, sent = checker.sent, []

    def record(replica: ReplicaId, send: Send, epoch: int) -> None:
        sent.append(SentMessage(replica, tuple(send.to), send.message))
        check(replica, send, epoch)

    checker.sent = record  # type: ignore[method-assign]
    return run(seed, spec, replicas, witness=checker, **settings), sent
