"""A check that rests on the absence of a message does not fail once a wrapper has hidden one."""

from contextlib import nullcontext

import msgspec
import pytest

from replica.consensus.ballots import Ballot
from replica.consensus.epaxos.messages import Commit
from replica.consensus.interface import Configuration, Member, Message, Send
from replica.consensus.multipaxos import messages as paxos
from replica.consensus.pigpaxos.messages import Vote, Votes
from replica.consensus.raft import messages as raft
from replica.consensus.registry import find_protocol
from replica.consensus.slots.values import encode_batch
from replica.simulation import Violation, run
from replica.simulation.invariants.dynamo import DynamoChecker
from replica.simulation.invariants.registry import create_checker

BALLOT = Ballot(1, 1, 1)
ACCEPTED = paxos.Accepted(BALLOT, 1, 1)


class Zipped(Message, frozen=True, tag=1000):
    pass


def build(kind, **fields):
    """Create a message whose other required fields are zero."""
    return kind(**{field.name: 0 for field in msgspec.structs.fields(kind) if field.required} | fields)


def append(term, value):
    return build(raft.Append, term=term, entries=(raft.LogEntry(term, value),))


DECISION = (0, None)

# Each history violates its invariant, unless `Zipped` stands for a message that explains it.
HISTORIES = {
    "relayed votes were cast": ("pigpaxos", [(2, Vote(ACCEPTED)), (3, Zipped()), (4, Votes(ACCEPTED, (2, 3)))]),
    "acknowledged entries are kept": (
        "raft",
        [
            (1, raft.RequestVote(1, 0, 0)),
            (1, append(1, b"a")),
            (2, build(raft.Appended, term=1, index=1, voting=True)),
            (3, Zipped()),
            (2, raft.RequestVote(3, 0, 0)),
        ],
    ),
    "leader completeness": ("raft", [(1, append(1, encode_batch(()))), (1, Zipped()), DECISION, (3, append(2, b"b"))]),
    "a read index covers": (
        "n2paxos",
        [
            (2, Zipped()),
            (1, ACCEPTED),
            (2, build(paxos.ReadIndex, ballot=BALLOT)),
            (1, build(paxos.ReadIndexReply, ballot=BALLOT)),
        ],
    ),
}


def replay(name, history):
    checker = create_checker(name)
    for sender, message in history:
        if (sender, message) == DECISION:
            checker.decided(1, (), Configuration(epoch=1, members=(Member(1),), protocol=name), {})
        else:
            checker.sent(sender, Send((2,), message), 1)


@pytest.mark.parametrize("hidden", [False, True])
@pytest.mark.parametrize("invariant", HISTORIES)
def test_a_missing_message_is_a_violation_only_if_none_was_hidden(invariant, hidden):
    name, history = HISTORIES[invariant]
    with nullcontext() if hidden else pytest.raises(Violation, match=invariant):
        replay(name, [step for step in history if hidden or step[1] != Zipped()])


def test_raft_entries_may_have_another_encoding():
    entries = (raft.LogEntry(1, b"zipped"),)
    replay("raft", [(1, append(1, b"zipped")), DECISION, (3, build(raft.Append, term=2, entries=entries))])


def test_epaxos_values_may_have_another_encoding():
    replay("epaxos", [(1, build(Commit, value=b"zipped", dependencies=(0, 0, 0)))])


@pytest.mark.heavy
def test_dynamo_passes_if_its_large_messages_are_hidden():
    class Checker(DynamoChecker):
        def sent(self, replica, send, epoch):
            is_large = len(msgspec.msgpack.encode(send.message)) >= 64
            super().sent(replica, Send(send.to, Zipped()) if is_large else send, epoch)

    report = run(1, find_protocol("dynamo"), operations=200, witness=Checker())
    assert "acknowledged implies durable" in report.unchecked
