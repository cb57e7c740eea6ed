"""The reported bugs of Raft, and the schedules that show their harm."""

from functools import partial

from replica.consensus.raft import PROTOCOL
from replica.consensus.raft.messages import (
    Append,
    Heartbeat,
    Mismatch,
    PreVote,
    PreVoteReply,
    RequestVote,
    TimeoutNow,
    Vote,
)
from replica.consensus.raft.protocol import Raft
from replica.simulation.story import Disk
from tests.simulation.reported.report import ReportedBug
from tests.simulation.reported.script import Script


def lead_everyone(script: Script) -> None:
    """Elect replica 1, and let all learn that its first entry is committed."""
    script.story.elect(1)
    script.run(*script.story.replicas)


def repeat_a_vote(script: Script) -> None:
    script.campaign(5, 3, 4, request=RequestVote)
    script.release(5, 4, RequestVote)
    script.elect(1, 2, 3)
    script.write(1, b"a", 2, 3)
    script.release(4, 5, Vote)
    script.release(4, 5, Vote)
    script.write(5, b"b", 3, 4)


def vote_again_after_a_mismatch(script: Script) -> None:
    lead_everyone(script)
    script.write(1, b"a")
    script.restart(1)
    script.campaign(1, 2, request=RequestVote)
    script.campaign(3, 2, request=RequestVote)
    script.release(1, 2, RequestVote)
    script.exchange(1, 2, without=(Heartbeat, Mismatch))
    script.release(3, 2, RequestVote)
    script.exchange(2, 3)
    script.write(3, b"b", 2)
    script.release(2, 1, Mismatch)
    script.exchange(1, 2)


def delay_a_grant(script: Script) -> None:
    script.campaign(3, 1, request=RequestVote)
    script.story[2].clock += 0.5
    script.release(3, 2, PreVote)
    script.elect(1, 2)
    script.write(1, b"a", 2)
    script.release(2, 3, PreVoteReply)
    script.write(3, b"b", 2)


def ask_a_compacted_voter(script: Script) -> None:
    lead_everyone(script)
    script.write(1, b"a", 2)
    script.run(1, 2)
    script.story[2].take_snapshot()
    script.elect(3, 2)


def install_over_a_stale_tail(script: Script) -> None:
    """Replica 1 keeps the old term at its snapshot. As the leader, it then takes 4's stale entries for matching."""
    lead_everyone(script)
    for payload in (b"x", b"y", b"z"):
        script.write(1, payload, 4)
    script.elect(2, 3, 5)
    script.write(2, b"a", 3, 5)
    script.story[2].take_snapshot()
    script.run(2, 1, 3, 5, seconds=0.4)
    assert script.story[1].snapshot_requests
    script.story[1].install_from(script.story[2])
    script.exchange(1, 2)
    script.write(2, b"b", 1, 3, 5)
    script.elect(1, 3, 4)
    script.run(1, 3, 4)


def delay_an_append_past_a_snapshot(script: Script) -> None:
    lead_everyone(script)
    script.write(1, b"a", 3)
    late = script.find(1, 2, Append)
    script.run(1, 2, 3, seconds=0.4)
    script.story[2].take_snapshot()
    script.write(1, b"b", 2)
    script.deliver(late)
    script.elect(3, 2)


def restart_the_grantor(script: Script) -> None:
    lead_everyone(script)
    script.run(1, 2, seconds=1.0)
    script.story[3].step()
    script.restart(2)
    script.release(3, 2, RequestVote)
    script.exchange(2, 3)
    script.write(3, b"a", 2)
    script.read(1, by_lease=True)


def read_after_a_transfer(script: Script) -> None:
    lead_everyone(script)
    script.story[1].yields(2)
    script.release(1, 2, TimeoutNow)
    script.exchange(2, 3)
    script.write(2, b"a", 3)
    script.read(1, by_lease=True)


def delay_timeout_now(script: Script) -> None:
    lead_everyone(script)
    script.story[1].yields(2)
    script.run(1, 2, 3, seconds=1.0, without=(TimeoutNow,))
    script.release(1, 2, TimeoutNow)
    script.exchange(2, 3)
    script.write(2, b"a", 3)
    script.read(1, by_lease=True)


def read_at_a_new_leader(script: Script) -> None:
    lead_everyone(script)
    script.write(1, b"a", 2)
    script.story[1].yields(2)
    script.release(1, 2, TimeoutNow)
    script.exchange(2, 3, without=(Append,))
    script.run(2, 3, without=(Append,))
    script.read(2, by_lease=True)


def send_a_heartbeat_to_a_stale_tail(script: Script) -> None:
    lead_everyone(script)
    script.write(1, b"x")
    script.write(1, b"y")
    script.elect(2, 3)
    script.write(2, b"a")
    script.run(2, 1, without=(Append,))
    script.elect(3, 1)


def spread_the_match_indexes(script: Script) -> None:
    lead_everyone(script)
    script.write(1, b"a", 2, 3, 4)
    script.write(1, b"b", 2, 3)
    script.write(1, b"c", 2)
    script.elect(3, 4, 5)


def replace_a_voter(script: Script) -> None:
    lead_everyone(script)
    script.elect(2, 3)
    script.write(2, b"a", 3)
    replaced = script.story[3]
    replaced.crash(state_survives=False)
    replaced.disk, replaced.voting = Disk(), False
    replaced.start()
    script.read(1)
    script.exchange(1, 3)


in_raft = partial(ReportedBug, sound=PROTOCOL, protocol=Raft)

BUGS = (
    in_raft(
        bug="repeated vote counted again",
        source="https://github.com/xnnyygn/xraft/issues/27",
        mistake="A candidate counts replies instead of voters, so a duplicate elects it without a majority.",
        needs="five replicas, a duplicated message",
        schedule=repeat_a_vote,
        replicas=5,
    ),
    in_raft(
        bug="mismatch erases the vote",
        source="https://github.com/microsoft/CCF/pull/8094",
        mistake="A follower that rejects an append of its own term clears its vote, and can elect a second leader.",
        needs="two candidates in one term",
        schedule=vote_again_after_a_mismatch,
    ),
    in_raft(
        bug="late PreVote grant counted as a vote",
        source="https://github.com/canonical/raft/issues/196",
        mistake="A candidate cannot tell a late reply to its PreVote from a vote.",
        needs="two candidates in one term",
        schedule=delay_a_grant,
    ),
    in_raft(
        bug="compacted log votes as term zero",
        source="https://github.com/eBay/NuRaft/pull/668",
        mistake="A voter whose whole log is in a snapshot takes its last term for 0, and elects an outdated candidate.",
        needs="a snapshot, tail_slots=0",
        schedule=ask_a_compacted_voter,
        options={"tail_slots": 0},
    ),
    in_raft(
        bug="snapshot keeps a conflicting log",
        source="https://github.com/scylladb/scylladb/issues/9551",
        mistake="A follower installs a peer's snapshot, and goes on using local entries that contradict it.",
        needs="five replicas, a snapshot, tail_slots=0",
        schedule=install_over_a_stale_tail,
        replicas=5,
        options={"tail_slots": 0},
    ),
    in_raft(
        bug="append below the snapshot is a conflict",
        source="https://github.com/databendlabs/openraft/issues/511",
        mistake="A follower takes a compacted previous entry for a conflict, and deletes entries that it acknowledged.",
        needs="a snapshot, tail_slots=0",
        schedule=delay_an_append_past_a_snapshot,
        options={"tail_slots": 0},
    ),
    in_raft(
        bug="lease grant forgotten in a restart",
        source="https://github.com/tikv/tikv/issues/15035",
        mistake="A follower votes right after a restart, while the lease that it granted is still in force.",
        needs="lease_s, pre_vote=false, a restart",
        schedule=restart_the_grantor,
        options={"lease_s": 0.4, "pre_vote": False},
    ),
    in_raft(
        bug="lease outlives a transfer",
        source="https://github.com/tikv/tikv/issues/1593",
        mistake="A leader keeps its lease when it sends TimeoutNow, although the successor is elected at once.",
        needs="lease_s, a leadership transfer",
        schedule=read_after_a_transfer,
        options={"lease_s": 0.4},
    ),
    in_raft(
        bug="leader resumes after TimeoutNow",
        source="https://github.com/tikv/raft-rs/issues/234",
        mistake="A leader gives up a transfer and serves lease reads again, although its TimeoutNow may still arrive.",
        needs="lease_s, a leadership transfer",
        schedule=delay_timeout_now,
        options={"lease_s": 0.4},
    ),
    in_raft(
        bug="lease read before the term's first commit",
        source="https://github.com/tikv/tikv/pull/6340",
        mistake="Only the lease's shortcut lacks the check that a new leader has committed an entry of its own term.",
        needs="lease_s, a leadership transfer",
        schedule=read_at_a_new_leader,
        options={"lease_s": 0.4},
    ),
    in_raft(
        bug="heartbeat reply advances the match index",
        source="https://github.com/apache/ratis/pull/1519",
        mistake="A heartbeat's reply names the end of the follower's log, and the leader takes all of it for matching.",
        needs="a follower with uncommitted entries of an earlier term",
        schedule=send_a_heartbeat_to_a_stale_tail,
    ),
    in_raft(
        bug="commits the most common match index",
        source="https://github.com/ktoso/akka-raft/issues/42",
        mistake="The leader commits the mode of the match indexes instead of their median.",
        needs="five replicas",
        schedule=spread_the_match_indexes,
        replicas=5,
    ),
    in_raft(
        bug="learner confirms the leader",
        source="https://github.com/hashicorp/raft/pull/308",
        mistake="A member without a vote counts towards the quorum that tells a leader that it still leads.",
        needs="a member that is replaced by a learner",
        schedule=replace_a_voter,
    ),
)
