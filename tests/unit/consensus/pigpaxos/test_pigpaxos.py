"""Scripted test of relay selection in PigPaxos."""

from replica.consensus.pigpaxos import PROTOCOL
from replica.simulation.story import Story


def test_a_failed_follower_delays_no_round():
    story = Story(5, spec=PROTOCOL, seed=1)
    story.elect(1)
    story[2].crash()
    story[5].crash()
    story.wait(0.5)
    for number in range(10):
        story[1].propose(b"%d" % number)
        story.deliver_all()
        assert len(story[1].log) == number + 1
