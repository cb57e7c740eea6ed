"""The feature gate, and the level in the replicated state."""

import msgspec
import pytest

from replica.kv import operations as kv
from replica.kv.batches import encode_operations, pack_payload
from replica.kv.features import BASE_KEY_BYTES_MAX, BASE_VALUE_BYTES_MAX, SUPPORTED_LEVEL
from replica.kv.machine import StateMachine
from replica.kv.memory import MemoryStore
from replica.node.peers.features import FeatureGate
from replica.wire import typed as wire

LONG = b"k" * (BASE_KEY_BYTES_MAX + 1)


def gate_of(*members):
    gate = FeatureGate(1)
    gate.enter_epoch(1, members)
    return gate


def test_a_replica_that_is_alone_has_its_own_level():
    assert gate_of(1).level == SUPPORTED_LEVEL


def test_a_local_store_at_an_earlier_level_says_why_it_stays_there():
    gate = FeatureGate(1)
    gate.own = 2
    gate.enter_epoch(1, [1])
    assert "stays at the level of the last release" in gate.refusal(3, "that")


def test_the_level_rises_with_the_last_member_and_never_falls():
    gate = gate_of(1, 2, 3)
    gate.observe(2, epoch=1, supported=1, cluster_level=1)
    assert "(replica 2 runs an earlier release, replica 3 has not connected yet)" in gate.refusal(2, "that")
    gate.observe(2, epoch=1, supported=2, cluster_level=1)
    gate.observe(9, epoch=1, supported=2, cluster_level=2)
    assert gate.level == 1
    gate.observe(3, epoch=1, supported=3, cluster_level=1)
    assert (gate.level, gate.refusal(2, "that")) == (2, "")
    gate.enter_epoch(2, (1, 2, 4))
    assert gate.level == 2


def test_a_replica_uses_a_level_only_once_it_advertises_it():
    gate = gate_of(1, 2)
    gate.own = 2
    gate.observe(2, epoch=1, supported=3, cluster_level=3)
    assert (gate.level, gate.reported_level) == (2, 3)
    gate.observe(2, epoch=1, supported=2, cluster_level=2)  # an overtaken handshake
    gate.advertise(3)
    assert (gate.level, gate.advertised) == (3, {2: 3})


def test_removing_the_last_old_member_raises_the_level():
    gate = gate_of(1, 2, 3)
    gate.observe(2, epoch=1, supported=2, cluster_level=1)
    gate.enter_epoch(2, (1, 2))
    assert gate.level == 2


def test_the_level_is_learned_from_a_peer_while_another_is_down():
    gate = gate_of(1, 2, 3)
    gate.observe(2, epoch=1, supported=2, cluster_level=2)
    assert gate.level == 2


def test_a_joining_replica_learns_the_level_before_it_is_a_member():
    gate = FeatureGate(4)
    gate.observe(2, epoch=2, supported=2, cluster_level=2)
    assert gate.level == 2


@pytest.mark.parametrize(("members", "level"), [((1, 2), 2), ((1, 2, 3), 1)])
def test_a_replica_in_an_earlier_epoch_waits_until_it_knows_all_members(members, level):
    gate = gate_of(1, 2)
    gate.observe(2, epoch=2, supported=2, cluster_level=1)
    assert gate.level == 1
    gate.enter_epoch(2, members)
    assert gate.level == level


@pytest.mark.parametrize(
    "operation",
    [
        kv.Put(LONG, b""),
        kv.Put(b"k", bytes(BASE_VALUE_BYTES_MAX + 1)),
        kv.Get(LONG),
        kv.Delete(LONG),
        kv.Add(LONG, 1),
        kv.Range(LONG, b""),
        kv.DeleteRange(b"", LONG),
        kv.Transaction((kv.Compare(LONG, "mod", "=", 0),), ()),
        kv.Transaction((kv.Unchanged(b"", LONG, 1),), ()),
        kv.Transaction((), (), (kv.Put(LONG, b""),)),
    ],
    ids=lambda operation: type(operation).__name__,
)
def test_operations_that_an_earlier_release_cannot_parse_are_refused_below_the_level(operation):
    code, message = gate_of(1, 2).check([kv.Get(b"k"), operation])
    assert code == wire.Code.TOO_LARGE
    assert "finish the upgrade" in message
    assert gate_of(1).check([operation]) is None


def test_the_base_limits_pass_and_a_new_operation_does_not():
    gate = gate_of(1, 2)
    assert gate.check([kv.Put(LONG[1:], bytes(BASE_VALUE_BYTES_MAX))]) is None
    assert gate.check([kv.RaiseFeatureLevel(2)])[0] == wire.Code.UNSUPPORTED


class Command(msgspec.Struct):
    payload: bytes
    session: int = 0
    sequence: int = 0
    count: int = 1


def test_only_the_system_raises_the_replicated_level_which_survives_a_restart():
    machine = StateMachine(MemoryStore())
    digests = []
    for position, (level, system, expected) in enumerate([(2, False, 1), (2, True, 2), (1, True, 2)], 1):
        payload = pack_payload(0, encode_operations([kv.RaiseFeatureLevel(level)]), system=system)
        machine.apply(position, [Command(payload)])
        machine.commit()
        machine = StateMachine(machine.store)
        assert (machine.feature_level, machine.revision) == (expected, 0)
        digests.append(machine.digest().digest)
    assert digests[0] != digests[1] == digests[2]
