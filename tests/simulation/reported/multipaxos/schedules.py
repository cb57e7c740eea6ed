"""The reported bugs of MultiPaxos, and the schedules that show their harm."""

from functools import partial

from replica.consensus.multipaxos import PROTOCOL
from replica.consensus.multipaxos.messages import Accept, HeartbeatAck, Prepare, Promised
from replica.consensus.multipaxos.protocol import MultiPaxos
from tests.simulation.reported.report import ReportedBug
from tests.simulation.reported.script import Script


def delay_a_promise(script: Script) -> None:
    script.campaign(3, 2, request=Prepare)
    script.release(3, 2, Prepare)
    script.elect(1, 2)
    script.write(1, b"a", 2)
    script.campaign(3, 2, request=Prepare)
    script.release(2, 3, Promised)
    script.write(3, b"b", 2)


def overwrite_a_vote(script: Script) -> None:
    """Replica 5 misses the second leader's Prepare, votes for its value, and then for the first leader's."""
    script.story.elect(1)
    script.write(1, b"a")
    script.elect(2, 3, 4)
    script.write(2, b"b", 3, 5)
    script.release(1, 5, Accept)
    script.restart(1)
    script.elect(4, 1, 5)


def elect_a_lagging_candidate(script: Script) -> None:
    script.story.elect(1)
    script.write(1, b"a", 2)
    script.write(1, b"b", 2)
    script.elect(3, 2)
    script.write(3, b"c", 2)


def delay_a_heartbeat_reply(script: Script) -> None:
    script.story.elect(1)
    script.run(1, 2, without=(HeartbeatAck,))
    script.elect(2, 3)
    script.write(2, b"a", 3)
    script.read(1)
    script.release(2, 1, HeartbeatAck)


in_multipaxos = partial(ReportedBug, sound=PROTOCOL, protocol=MultiPaxos)

BUGS = (
    in_multipaxos(
        bug="promise of an earlier ballot counted",
        source="https://github.com/luohaha/MyPaxos/issues/18",
        mistake="A candidate counts a late reply to its previous Prepare, which lacks the votes cast since.",
        needs="a promise that is delayed until the next campaign",
        schedule=delay_a_promise,
    ),
    in_multipaxos(
        bug="vote does not raise the promise",
        source="https://github.com/scylladb/scylladb/issues/6139",
        mistake="An acceptor that missed a Prepare votes at that ballot, and afterwards at a lower one.",
        needs="five replicas",
        schedule=overwrite_a_vote,
        replicas=5,
    ),
    in_multipaxos(
        bug="votes merged at the wrong offset",
        source="https://github.com/Cjen1/OCons/pull/21",
        mistake="A candidate misaligns the logs of its quorum if they differ in extent.",
        needs="a candidate that lags behind a voter",
        schedule=elect_a_lagging_candidate,
    ),
    in_multipaxos(
        bug="late heartbeat reply confirms a read",
        source="https://github.com/etcd-io/etcd/issues/20418",
        mistake="A leader cannot tell a reply to an earlier heartbeat from one to the round that a read waits for.",
        needs="a paused leader",
        schedule=delay_a_heartbeat_reply,
    ),
)
