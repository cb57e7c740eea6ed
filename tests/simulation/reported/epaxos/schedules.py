"""The reported bugs of EPaxos, and the schedules that show their harm."""

from functools import partial

from replica.consensus.epaxos import PROTOCOL
from replica.consensus.epaxos.messages import Accept, Commit, PreAccept, PreAccepted, Progress
from replica.consensus.epaxos.protocol import EPaxos
from tests.simulation.reported.report import ReportedBug
from tests.simulation.reported.script import Script
from tests.unit.consensus.epaxos_cluster import EPaxosCluster, write


def propose(script: Script, leader: int, payload: bytes) -> None:
    """Propose a write of the one key that all commands share."""
    assert isinstance(script.story, EPaxosCluster)
    script.story[leader].propose_commands(write(payload, b"x"))


def recover_a_fast_decision(script: Script) -> None:
    propose(script, 1, b"a")
    script.exchange(1, 2, 3, without=(Commit,))
    script.run(3, 4, 5, seconds=2.0)


def recover_beside_a_conflict(script: Script) -> None:
    propose(script, 1, b"a")
    script.exchange(1, 2)
    propose(script, 5, b"b")
    script.exchange(3, 4, 5)
    script.run(2, 3, 4, seconds=2.0, without=(Progress,))


def restart_after_a_promise(script: Script) -> None:
    """Replica 2 recovers a no-op with 3, which restarts and then completes the leader's fast quorum."""
    propose(script, 2, b"b")
    script.exchange()
    propose(script, 1, b"a")
    script.exchange(1, 2, without=(PreAccepted,))
    script.run(2, 3, seconds=2.0, without=(PreAccept, Accept, Progress))
    script.restart(3)
    script.release(1, 3, PreAccept)
    script.exchange(1, 3, without=(Commit,))
    script.release(2, 3, Accept)
    script.exchange(2, 3)


in_epaxos = partial(ReportedBug, sound=PROTOCOL, protocol=EPaxos, cluster=EPaxosCluster)

BUGS = (
    in_epaxos(
        bug="majority taken for a fast quorum",
        source="https://github.com/efficient/epaxos/issues/10",
        mistake="The fast path waits for a majority, even where recovery assumes a larger fast quorum.",
        needs="five replicas, e=1",
        schedule=recover_a_fast_decision,
        replicas=5,
        options={"e": 1},
    ),
    in_epaxos(
        bug="recovery trusts a pre-accept's dependencies",
        source="https://github.com/efficient/epaxos/issues/29",
        mistake="A recovery commits the dependencies of one pre-accept, which lack a conflict that others know.",
        needs="five replicas",
        schedule=recover_beside_a_conflict,
        replicas=5,
    ),
    in_epaxos(
        bug="vote's ballot stored over the promise",
        source="https://github.com/imdea-software/swiftpaxos/issues/3",
        mistake="An instance's record has the ballot of the last vote in the place of the promised one.",
        needs="a restart during a recovery",
        schedule=restart_after_a_promise,
    ),
)
