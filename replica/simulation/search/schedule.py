"""Schedules and the settings of the search, as plain data that a plan can store."""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias

import msgspec

from replica.consensus.interface import Options, ReplicaId

ActionKind: TypeAlias = Literal[
    "deliver",
    "sync",
    "wait",
    "tick",
    "propose",
    "read",
    "restart",
    "snapshot",
    "install",
    "yield",
    "reset",
    "seal",
    "enter",
]


class Action(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """One event at one replica. An action that is not possible does nothing, so any part of a schedule can be removed.

    - ``deliver``: the message of type ``detail`` that ``peer`` sent to it as its ``number``-th, counted from 0.
    - ``sync``: its oldest ``number`` write groups become durable; all of them if that is 0.
    - ``wait``, ``tick``: its clock advances by ``seconds``. A tick also fires the timers that are due.
    - ``propose``, ``read``: the request ``number`` arrives, with the operation in ``detail``, such as "put a".
    - ``restart``: it loses its unsynced writes. If ``detail`` is "power", its state also returns to its snapshot.
    - ``snapshot``, ``install``: it takes a snapshot, or gets the answer to its request for one.
    - ``yield``, ``reset``: it is asked to hand leadership to ``peer``, or has reconnected to ``peer``.
    - ``seal``: it is asked to end its epoch, as for a member change. Each ``number`` proposes another configuration.
    - ``enter``: it enters the next epoch by its seal, or else a later one by a snapshot of ``peer``.
    """

    kind: ActionKind
    replica: ReplicaId
    peer: ReplicaId = 0
    detail: str = ""
    number: Annotated[int, msgspec.Meta(ge=0)] = 0
    seconds: Annotated[float, msgspec.Meta(ge=0)] = 0.0
    batched: bool = False
    """The event waits in the replica's queue, and shares a step of the protocol with the next one."""


class Schedule(msgspec.Struct, frozen=True):
    """An execution of a new cluster. ``seed`` determines the protocol's own random choices."""

    seed: int
    actions: tuple[Action, ...]
    options: Options | None = None
    """The protocol's options; None for those of the plan."""
    rates: tuple[float, ...] = ()
    """The rate of each replica's clock, if they advance together; empty if all are exact."""


class SearchPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The size of a run's search, and the faults that it may use besides those of the network."""

    actions: int
    """The budget of all schedules together."""
    crashes: bool = True
    clocks: bool = True
    """Whether the clocks may diverge. Those of a protocol with leases do so only within its declared drift."""
    varied: tuple[str, ...] = ()
    """The options that each schedule draws again."""
    seals: bool = False
    """Whether epochs may end, as they do in a member change."""
    schedule: Schedule | None = None
    """If set, the search executes only this schedule."""
    drawn_with: str = ""
    """The `Plan.fault_digest` of a generated plan. If it is set and the plan's faults are edited, no search runs."""
