"""Tests of the mechanism that plants bugs, and of the module paths of earlier releases."""

from msgspec.structs import replace

from replica.consensus.multipaxos import PROTOCOL
from replica.consensus.multipaxos.planted import UnfilledGaps, planted
from replica.consensus.multipaxos.protocol import MultiPaxos
from replica.consensus.multipaxos.replication import Replication
from replica.simulation.story import Story


def test_a_bug_affects_only_the_instances_that_ask_for_it():
    assert isinstance(Story(spec=planted("gaps never filled"))[1].inner._replication, UnfilledGaps)
    assert not isinstance(Story(spec=planted("any vote adopted"))[1].inner._replication, UnfilledGaps)
    assert type(Story()[1].inner._replication) is Replication


def test_a_third_party_subclass_can_pass_bugs_to_its_base():
    class Custom(MultiPaxos):
        def __init__(self, context, options):
            super().__init__(context, options, bugs=frozenset({"gaps never filled"}))

    protocol = Story(spec=replace(PROTOCOL, create=Custom))[1].inner
    assert isinstance(protocol, Custom)
    assert isinstance(protocol._replication, UnfilledGaps)
