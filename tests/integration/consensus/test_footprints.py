"""Tests that a total-order plug-in gets footprints if it declares them, in the node and in the simulator."""

import pytest
from msgspec.structs import replace

from replica.consensus.interface import Footprint, Proposed, ReadRequested
from replica.consensus.multipaxos import PROTOCOL
from replica.consensus.multipaxos.protocol import MultiPaxos
from replica.kv import operations as kv
from replica.kv.footprints import BatchFootprints
from replica.simulation import FaultProfile
from replica.simulation.runner import Simulation, plan_of
from tests.support.nodes import RequestRejected, eventually, nodes

pytestmark = pytest.mark.heavy

PLUGIN = replace(PROTOCOL, name="keyed", capabilities=replace(PROTOCOL.capabilities, footprints=True))
ALL_KEYS = ((b"", b""),)


@pytest.fixture
def footprints(monkeypatch):
    """The footprints that the protocol has received, of commands and of reads."""
    commands, reads, step = [], [], MultiPaxos.step

    def record(protocol, now, events):
        for event in events:
            if isinstance(event, Proposed):
                commands.extend(command.footprint for command in event.commands)
            elif isinstance(event, ReadRequested):
                reads.append(event.footprint)
        return step(protocol, now, events)

    monkeypatch.setattr(MultiPaxos, "step", record)
    return commands, reads


async def test_a_node_passes_footprints(tmp_path, footprints):
    commands, reads = footprints
    async with nodes(tmp_path, 1, protocol__name=f"{__file__}:PLUGIN") as cluster:
        await cluster.start()
        async with await cluster.session() as session:
            assert set(commands) == {Footprint(written_ranges=ALL_KEYS)}
            await session.run(kv.Put(b"a", b"1"), kv.Get(b"b"), kv.DeleteRange(b"c", b"d"))
            assert commands[-1] == Footprint((b"b",), (b"a",), written_ranges=((b"c", b"d"),))
            await session.run(*(kv.Put(b"%04000d" % number, b"") for number in range(70)))
            assert commands[-1] == Footprint(written_ranges=ALL_KEYS)
            with pytest.raises(RequestRejected, match="cannot be parsed"):
                await session.read(kv.Put(b"a", b"2"))
            await session.read(kv.Get(b"a"), kv.Range(b"c", b"d"))
            assert reads[-1] == Footprint((b"a",), ranges=((b"c", b"d"),), read_only=True)
        cluster.running[1].engine.loop.request(ReadRequested, lambda _rejection: None)
        await eventually(lambda: reads[-1] == Footprint(ranges=ALL_KEYS, read_only=True), "the barrier's footprint")


def test_the_simulator_passes_footprints(footprints):
    commands, reads = footprints
    plan = plan_of(1, PLUGIN, 3, FaultProfile(switches=0.0), operations=100)  # the fixture sees every MultiPaxos
    Simulation(plan, PLUGIN, 3).run()
    assert None not in commands + reads
    assert any(footprint.writes for footprint in commands)
    assert any(footprint.reads for footprint in reads)


def test_none_are_computed_for_other_protocols(footprints, monkeypatch):
    monkeypatch.delattr(BatchFootprints, "of_payload")
    monkeypatch.delattr(BatchFootprints, "of_reads")
    Simulation(plan_of(1, PROTOCOL, 3, "none", operations=50), PROTOCOL, 3).run()
    assert list(map(set, footprints)) == [{None}, {None}]
