"""State handover for WPaxos: copies objects and their accepted but undelivered values into the next epoch.

Delivered state arrives through `catchup`, where a later image replaces an earlier one. Of the accepted values, the one
with the highest ballot is kept at each position, as a claimant would choose. The replica that claims the object in the
next epoch finds it in the promises and decides it.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from replica.consensus.handover import HandoverState, StateHandover
from replica.consensus.interface import Configuration, Frontier, ReplicaId
from replica.consensus.quorums import Quorums

from .catchup import CatchUp
from .log import Logs
from .messages import AcceptedList, AcceptedValue, ListAccepted
from .replication import Replication
from .state import ITEMS_MAX, WPaxosState
from .stealing import ObjectStealer


class _CopyProgress(msgspec.Struct, eq=False):
    """Progress of copying one member's state: first its accepted values, page by page, then its delivered state.

    The order matters. A value that the member delivers during the copy drops out of its later pages. The last page
    therefore says how far the member had delivered by then, and catch-up must get that far.

    Invariant: each value up to `after` that the member had accepted when its page was read has been merged into the
    local log, or was delivered there and comes with catch-up.
    """

    after: tuple[str, int] = ("", 0)
    """The accepted values up to this object and position have been copied."""
    ends: bool = False
    """The last page has arrived. Only then are the next two fields set."""
    incarnation: int = 0
    """The member's process that sent it. A restart resets the numbers of its changes, so the copy starts over."""
    sequence: int = 0
    """The change of the member's ``incarnation`` that catch-up must reach."""


class ObjectHandover(HandoverState):
    """Copies peers' objects, and serves this replica's objects to them."""

    def __init__(
        self,
        state: WPaxosState,
        logs: Logs,
        replication: Replication,
        stealer: ObjectStealer,
        catchup: CatchUp,
        *,
        configuration: Configuration,
        quorums_of: Callable[[Configuration], Quorums],
    ) -> None:
        self._state = state
        self._logs = logs
        self._replication = replication
        self._stealer = stealer
        self._catchup = catchup
        self._copies: dict[tuple[ReplicaId, bool], _CopyProgress] = {}
        """By source, and by whether that was frozen. Only a frozen member accepts nothing behind the pages already
        read, so only such a copy is complete. An earlier one merely leaves less to do during the pause.
        """
        self.handover = StateHandover(state, configuration, self, quorums_of, pause_s=state.options.retransmit_s)

    def freeze(self) -> bool:
        """Give up all objects and claims. Clients retry, and the objects' sessions make that exactly-once."""
        for name in list(self._replication.ownerships):
            self._replication.deposed(self._logs[name])
        self._stealer.end()
        self._catchup.urgent = True
        return True

    def frontier(self) -> Frontier:
        return {log.name: log.delivered for log in self._logs.by_name.values() if log.delivered}

    def copied(self, source: ReplicaId, *, frozen: bool) -> bool:
        """Return True if the source's accepted values and delivered state are both here."""
        copy = self._copies.get((source, frozen))
        return copy is not None and copy.ends and self._catchup.caught_up(source, copy.incarnation, copy.sequence)

    def copy(self, source: ReplicaId, *, frozen: bool) -> None:
        """Request the next page of accepted values, starting over if the source has restarted."""
        self._catchup.urgent = True
        copy = self._copies.get((source, frozen))
        if copy is None or (copy.ends and not self._catchup.knows(source, copy.incarnation)):
            copy = self._copies[source, frozen] = _CopyProgress()
        if not copy.ends:
            self._state.send(source, ListAccepted(frozen, copy.after))

    def on_list_accepted(self, sender: ReplicaId, message: ListAccepted) -> None:
        """Send a page of this replica's accepted values."""
        if not self.handover.may_tell(frozen=message.frozen):
            return
        state = self._state
        found: list[tuple[str, AcceptedValue]] = []
        size = 0
        ends = True
        for name in sorted(name for name in self._logs.unfinished if name >= message.after[0]):
            entries = self._logs.by_name[name].entries
            for position in sorted(position for position in entries if (name, position) > message.after):
                entry = entries[position]
                size += len(entry.value)
                if found and (size > state.options.chunk_bytes_max or len(found) == ITEMS_MAX):
                    ends = False
                    break
                found.append((name, AcceptedValue(position, entry.ballot, entry.value, entry.decided)))
            if not ends:
                break
        last = (found[-1][0], found[-1][1].position) if found else message.after
        sequence, checksum = self._catchup.progress()
        answer = AcceptedList(
            message.frozen, message.after, last, ends, tuple(found), state.incarnation, sequence, checksum
        )
        state.send(sender, answer, state.written)

    def _accepts_copies(self) -> bool:
        """Return False once this replica serves: a late copy would override its promises and proposals since then."""
        return not self.handover.serves

    def on_accepted_list(self, sender: ReplicaId, message: AcceptedList) -> None:
        """Merge a page of a peer's accepted values."""
        copy = self._copies.get((sender, message.frozen))
        if copy is None or copy.ends or message.after != copy.after or not self._accepts_copies():
            return
        for name, held in message.held:
            self._logs.adopt(self._logs[name], held)
        copy.after, copy.ends = message.last, message.ends
        if copy.ends:
            copy.incarnation, copy.sequence = message.incarnation, message.sequence
            self._catchup.catch_up_with(sender, message.incarnation, message.sequence, message.checksum)
        else:
            self.copy(sender, frozen=message.frozen)
