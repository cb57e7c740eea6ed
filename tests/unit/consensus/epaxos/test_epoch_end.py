"""EPaxos reconfiguration: a replica that missed the end of an epoch must not propose beyond its bound."""

import pytest

from replica.consensus.epaxos.messages import PreAccept
from replica.consensus.handover.messages import MESSAGES
from replica.consensus.interface import Configuration, Member
from tests.unit.consensus.epaxos_cluster import EPaxosCluster, write

WINDOW = 4


@pytest.mark.parametrize("way", ["messages", "a snapshot", "a snapshot and a restart"])
def test_a_replica_that_missed_the_decree_proposes_nothing_beyond_the_bound(way, monkeypatch):
    monkeypatch.setattr(
        "replica.consensus.epaxos.epoch_end.EpochEnd.seal", lambda _: None
    )  # as if an instance were still undecided
    story = EPaxosCluster(options={"window_instances": WINDOW})
    proposed = []

    def lose(sender, to, message):
        if sender == 1 and isinstance(message, PreAccept):
            proposed.append(message.number)
        return to == 1 and (way != "messages" or isinstance(message, MESSAGES))

    story.lose = lose
    story[2].reconfigure(1, Configuration(2, (Member(2), Member(3), Member(4)), "epaxos", {}))
    story.wait(5.0)
    assert story[2].image.frontier()["1"] == WINDOW
    if way != "messages":
        assert story[1].install_from(story[2])
    if "restart" in way:
        story[1].crash()
        story[1].start()
    story[1].propose_commands(write(b"late", b"x"))
    story.wait(5.0)
    assert max(proposed, default=0) <= WINDOW
    assert not any(b"late" in peer.image.log for peer in story.peers)
    story.lose = lambda *_: False
    story.wait(5.0)
    assert [each.definite for each in story[1].rejections] == [True]
