"""Helper that runs a seed and returns the messages sent, so that a test can assert that its scenario occurred."""

from typing import Any, NamedTuple

from replica.consensus.interface import ProtocolSpec, ReplicaId, Send
from replica.simulation import Report, run
from replica.simulation.invariants.registry import create_checker, default_checker_name


class SentMessage(NamedTuple):
    sender: ReplicaId
    to: tuple[ReplicaId, ...]
    message: Any


def run_observed(seed: int, spec: ProtocolSpec, replicas: int, **settings: Any) -> tuple[Report, list[SentMessage]]:
    """Run a seed under the protocol's invariant checker. Return the report and every message, in order."""
    checker = create_checker(default_checker_name(spec))
    check, sent = checker.sent, []

    def record(replica: ReplicaId, send: Send, epoch: int) -> None:
        sent.append(SentMessage(replica, tuple(send.to), send.message))
        check(replica, send, epoch)

    checker.sent = record  # type: ignore[method-assign]
    return run(seed, spec, replicas, witness=checker, **settings), sent
