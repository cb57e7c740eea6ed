"""Mencius with a planted bug: every replica serves reads from its own state, however far behind that is."""

from msgspec.structs import replace

from replica.consensus import mencius
from replica.consensus.interface import GrantRead, ReadRequested
from replica.consensus.mencius.protocol import Mencius


class LocalReads(Mencius):
    def step(self, now, events):
        effects = super().step(now, [event for event in events if not isinstance(event, ReadRequested)])
        delivered = self.status().delivered
        effects.reads += [GrantRead(event.token, delivered) for event in events if isinstance(event, ReadRequested)]
        return effects


PROTOCOL = replace(
    mencius.PROTOCOL,
    name="stale-reads",
    create=LocalReads,
    capabilities=replace(mencius.PROTOCOL.capabilities, reads=frozenset({"read-index"})),
)
