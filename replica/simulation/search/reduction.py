"""Shortens a failing schedule.

A delivery names its message by counting, so removing one action would renumber all later messages and lose the failure.
Here a delivery instead refers to the action that sent its message, and gets its number when a candidate is executed.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from replica.simulation.search.execution import Execution, Packet, Step
from replica.simulation.search.runner import ScheduleSearch
from replica.simulation.search.schedule import Action, Schedule
from replica.simulation.violation import signature_of

PAIR_DISTANCE_MAX: Final = 12
"""Two actions are removed together if they are at most this far apart."""

_GROUPINGS: Final[tuple[Callable[[Action], Hashable], ...]] = (
    lambda action: action.replica,
    lambda action: action.detail if action.kind == "deliver" else action.kind,
    lambda action: (action.replica, action.detail if action.kind == "deliver" else action.kind),
)
"""The actions with the same key are removed together."""


class LinkedAction(NamedTuple):
    """An action, with the origin of the message that it delivers."""

    id: int
    action: Action
    sender: int | None = None
    """The id of the action that sent the message."""
    rank: int = 0
    """The message's place among those of its type that this action sent to the same replica."""


class ScheduleReducer:
    """Finds ever shorter schedules that fail in the same way. ``signature`` is the failure's `signature_of`."""

    def __init__(self, search: ScheduleSearch, failing: Schedule, signature: str) -> None:
        self._search = search
        self._signature = signature
        self.best = failing
        self._actions = [LinkedAction(index, action) for index, action in enumerate(failing.actions)]

    def attempts(self) -> Iterator[Schedule]:
        """Try one candidate at a time until none helps, and yield the best schedule after each."""
        self._try(self._actions)
        previous = None
        while self.best is not previous:
            previous = self.best
            for candidates in (self._without_groups, self._without_ranges, self._without_effects, self._simplified):
                yield from map(self._try, candidates())
            if self.best is previous:
                yield from map(self._try, self._without_pairs())
            if self.best is previous:
                yield from map(self._try, self._without_ranges(every_size=True))

    def _without_groups(self) -> Iterator[list[LinkedAction]]:
        for key_of in _GROUPINGS:
            for key in dict.fromkeys(key_of(each.action) for each in self._actions):
                yield [each for each in self._actions if key_of(each.action) != key]

    def _without_ranges(self, *, every_size: bool = False) -> Iterator[list[LinkedAction]]:
        half = len(self._actions) // 2
        for size in range(half, 2, -1) if every_size else (half >> shift for shift in range(half.bit_length())):
            for start in reversed(range(0, len(self._actions), 1 if every_size else max(1, size // 2))):
                if start + size <= len(self._actions):
                    yield self._actions[:start] + self._actions[start + size :]

    def _without_effects(self) -> Iterator[list[LinkedAction]]:
        """Remove an action with the deliveries that it led to, so that no other message takes their place."""
        for first in reversed(self._actions):
            removed = {first.id}
            for each in self._actions:
                if each.sender in removed:
                    removed.add(each.id)
            if len(removed) > 1:
                yield [each for each in self._actions if each.id not in removed]

    def _without_pairs(self) -> Iterator[list[LinkedAction]]:
        ids = [each.id for each in self._actions]
        for index, first in enumerate(ids):
            for second in ids[index + 1 : index + 1 + PAIR_DISTANCE_MAX]:
                yield [each for each in self._actions if each.id not in {first, second}]

    def _simplified(self) -> Iterator[list[LinkedAction]]:
        """Turn a power cut into a crash, and give a batched event its own step."""
        for linked in list(self._actions):
            action = linked.action
            simpler = replace(action, batched=False, detail="" if action.kind == "restart" else action.detail)
            if simpler != action:
                yield [each._replace(action=simpler) if each.id == linked.id else each for each in self._actions]

    def _try(self, candidate: Sequence[LinkedAction]) -> Schedule:
        """Execute a candidate, and adopt what it executed if that fails in the same way and is simpler."""
        execution = self._search.start(self.best)
        steps: dict[int, Step] = {}
        executed: list[LinkedAction] = []
        ids = dict.fromkeys(range(len(execution.steps)))
        try:
            for linked in candidate:
                action = linked.action
                if action.kind == "deliver":
                    packet = _find_packet(execution, linked, steps)
                    if packet is None:
                        continue
                    action, sender = replace(packet.delivery, batched=action.batched), execution.steps[packet.sent_in]
                    rank = _matching(sender, action).index(packet)
                    executed.append(LinkedAction(linked.id, action, ids[packet.sent_in], rank))
                else:
                    executed.append(linked)
                ids[len(execution.steps)] = linked.id
                steps[linked.id] = execution.execute(action)
            execution.finish()
        except (Exception, SystemExit) as error:  # noqa: BLE001 - whatever the protocol raises is a failure
            is_first = candidate is self._actions
            if signature_of(error) == self._signature and (is_first or _cost(execution.schedule) < _cost(self.best)):
                self.best, self._actions = execution.schedule, executed
        return self.best


def _cost(schedule: Schedule) -> tuple[int, int]:
    return len(schedule.actions), sum(action.batched + (action.detail == "power") for action in schedule.actions)


def _matching(sender: Step, delivery: Action) -> list[Packet]:
    wanted = delivery.replica, delivery.detail
    return [packet for packet in sender.sent if (packet.delivery.replica, packet.delivery.detail) == wanted]


def _find_packet(execution: Execution, linked: LinkedAction, steps: dict[int, Step]) -> Packet | None:
    """Return the message of a delivery. If its sender no longer sends it, the latest undelivered one stands in."""
    action = linked.action
    packets = execution.inboxes[action.replica].get((action.peer, action.detail), [])
    if linked.sender is None:
        return packets[action.number] if action.number < len(packets) else None
    if linked.sender in steps and (sent := _matching(steps[linked.sender], action)):
        return sent[min(linked.rank, len(sent) - 1)]
    return next((packet for packet in reversed(packets) if not packet.delivered), None)
