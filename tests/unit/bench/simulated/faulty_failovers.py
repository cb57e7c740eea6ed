"""MultiPaxos and Raft with planted bugs that show only around a change of leader."""

from functools import partial

import msgspec
from msgspec.structs import replace

from replica.consensus import multipaxos, raft
from replica.consensus.interface import NO_TICKET, Command, Persisted, Proposed, Protocol
from replica.consensus.multipaxos.planted import planted
from replica.kv.batches import Payload
from replica.kv.operations import Put

DELIVERIES_MIN = 10


class OneFaultyWrite(Protocol):
    """After taking over from another leader, proposes what ``corrupt`` makes of one of the workload's puts."""

    def __init__(self, corrupt, context, options):
        self._inner = multipaxos.PROTOCOL.create(context, options)
        self._corrupt = corrupt
        self._followed, self._led, self._has_struck = 0, 0, False

    def start(self, now):
        return self._inner.start(now)

    def status(self):
        return self._inner.status()

    def step(self, now, events):
        is_leader = self.status().accepting
        if is_leader and self._followed >= DELIVERIES_MIN:
            events = [
                Proposed(sum(map(self._strike, each.commands), ())) if isinstance(each, Proposed) else each
                for each in events
            ]
        effects = self._inner.step(now, events)
        if not is_leader:
            self._followed += len(effects.deliveries)
        elif self._followed >= DELIVERIES_MIN:
            self._led += len(effects.deliveries)
        return effects

    def _strike(self, command):
        payload = msgspec.msgpack.decode(command.payload, type=Payload)
        first = payload.operations[0]
        # The first commands are retries, which their sessions may already have applied.
        if self._has_struck or self._led < DELIVERIES_MIN or not isinstance(first, Put) or b"canary" in first.key:
            return (command,)
        self._has_struck = True
        return self._corrupt(command, payload)


class UnsyncedRaft(Protocol):
    """Sends without waiting for a sync, and takes each write for durable at its next step."""

    def __init__(self, context, options):
        self._inner = raft.PROTOCOL.create(context, options)
        self._written = []

    def start(self, now):
        return self._skip_syncs(self._inner.start(now))

    def status(self):
        return self._inner.status()

    def step(self, now, events):
        others = [event for event in events if not isinstance(event, Persisted)]
        return self._skip_syncs(self._inner.step(now, [*self._written, *others]))

    def _skip_syncs(self, effects):
        self._written = [Persisted(persist.ticket) for persist in effects.persists]
        effects.sends = [replace(send, after=NO_TICKET) for send in effects.sends]
        return effects


def lose(command, payload):
    """Store the put under a key that the workload does not have."""
    payload.operations[0] = Put(b"elsewhere", b"")
    return (replace(command, payload=msgspec.msgpack.encode(payload)),)


def duplicate(command, payload):
    """Apply the put once more, outside its session. Only the key's version shows it."""
    del payload.operations[1:]
    return Command(msgspec.msgpack.encode(payload)), command


def create_stale_leader(context, options):
    """A leader that reads from its own state until it learns of a successor.

    It also lacks CheckQuorum, with which it would often step down before its state is stale.
    """
    protocol = planted("read granted without a round").create(context, options)
    protocol._election._monitor.quorum_lost = lambda _suffices: False
    return protocol


LOSES_A_WRITE = replace(multipaxos.PROTOCOL, name="loses-a-write", create=partial(OneFaultyWrite, lose))
APPLIES_TWICE = replace(multipaxos.PROTOCOL, name="applies-twice", create=partial(OneFaultyWrite, duplicate))
READS_WHEN_DEPOSED = replace(multipaxos.PROTOCOL, name="reads-when-deposed", create=create_stale_leader)
ACKNOWLEDGES_BEFORE_SYNC = replace(raft.PROTOCOL, name="acknowledges-before-sync", create=UnsyncedRaft)
