"""Changes of the members that leave a cluster able to go on. Pure: node and simulator ask the same.

A change begins a new epoch, and whoever leads in that has to take over with a phase-1 quorum of the *new* members and
to decide with a phase-2 quorum of them. A member counts towards either once it may vote. One that comes may not before
so many of the others have its disk on record that any two such sets meet (`admissions_needed`). So it depends on others
that are up, and cannot make up for their loss. With one of three members down, to put a newcomer in the place of a live
one would leave a single member to admit it, where two are needed, and nothing could be decided ever again.
`find_obstacle` finds that out beforehand.

What cannot be done at once can often be done in two steps: first add the newcomer, which the two live members can
admit, and when it votes remove the other. `plan_change` says which way there is. Both follow from the rule that etcd
and Consul give their operators (replace what is dead before what lives), with the quorums of the protocol in the place
of majorities.

Protocols without one order have to be asked besides what has been written (`replica.consensus.handover`): that takes
a phase-1 quorum of the members that there are, and one at least that stays.
"""

from __future__ import annotations

from collections.abc import Sequence
from collections.abc import Set as AbstractSet

import msgspec

from .interface import (
    Configuration,
    ConfigurationError,
    Member,
    Options,
    ProtocolSpec,
    ReplicaId,
    parse_options,
    validate_configuration,
)
from .quorums import Majority, Quorums

__all__ = [
    "UnsafeChangeError",
    "admissions_needed",
    "find_obstacle",
    "quorums_of",
    "refit",
    "plan_change",
    "next_configuration",
]


class UnsafeChangeError(ConfigurationError):
    """The cluster that the change would make could decide nothing. The text says why, and what to do first."""


def admissions_needed(members: int) -> int:
    """How many of the *other* members must have a disk on record before its replica votes.

    Any two sets of that many of the ``members - 1`` others meet, so that a second disk under the same id is refused by
    somebody whom it needs. For a majority system of n = 2f + 1 it is n - q + 1 = f + 1.
    """
    others = members - 1
    return 0 if others == 0 else others // 2 + 1


def quorums_of(spec: ProtocolSpec, configuration: Configuration) -> Quorums:
    """The quorums of a configuration. Raises `ConfigurationError`."""
    if spec.quorums is None:
        return Majority(configuration.replicas)
    quorums: Quorums = spec.quorums(configuration, parse_options(spec, configuration.options))
    return quorums


def next_configuration(
    spec: ProtocolSpec,
    configuration: Configuration,
    *,
    remove: ReplicaId = 0,
    newcomer: Member | None = None,
    options: Options | None = None,
) -> Configuration:
    """The configuration after ``configuration`` without ``remove`` (0: nobody leaves) and with ``newcomer``.

    ``options`` are changed on the way; those that depend on the number of members, and are not named, are fitted to the
    new number by the protocol. Raises `ConfigurationError`.
    """
    if not remove and newcomer is None:
        raise ConfigurationError("remove: neither who leaves nor who comes was named")
    members = [each for each in configuration.members if each.replica != remove]
    if remove and len(members) == len(configuration.members):
        raise ConfigurationError(
            f"remove: replica {remove} is not a member (members: {', '.join(map(str, configuration.replicas))})"
        )
    if newcomer is not None:
        members.append(newcomer)
    elif not members:
        raise ConfigurationError(
            f"remove: replica {remove} is the last member, and a cluster without members is lost: to end the cluster, "
            "stop the replica"
        )
    following = msgspec.structs.replace(
        configuration,
        epoch=configuration.epoch + 1,
        members=tuple(sorted(members, key=lambda each: each.replica)),
        options={**configuration.options, **(options or {})},
        retired=tuple(sorted({*configuration.retired, *([remove] if remove else [])})),
    )
    if spec.refit is not None:
        fitted = spec.refit(configuration, following, frozenset(options or ()))
        following = msgspec.structs.replace(following, options=fitted)
    validate_configuration(spec, following)
    return following


def refit(before: Configuration, after: Configuration, chosen: frozenset[str]) -> Options:
    """Counted quorums for another number of members: phase 2 keeps its size, and phase 1 meets it.

    Quorums that were the least possible stay so; others change only where they would miss each other or would be larger
    than the cluster.
    """
    n = len(after.members)
    q1, q2 = (min(int(after.options.get(name, 0)), n) for name in ("q1", "q2"))
    if chosen & {"q1", "q2", "quorums"} or not (q1 or q2):
        return after.options
    least = sum(int(before.options.get(name, 0)) for name in ("q1", "q2")) == len(before.members) + 1
    if q1 and q2 and (least or q1 + q2 <= n):
        q1 = n + 1 - q2
    return {**after.options, **{name: size for name, size in (("q1", q1), ("q2", q2)) if size}}


def find_obstacle(
    spec: ProtocolSpec,
    following: Configuration,
    *,
    up: AbstractSet[ReplicaId],
    voting: AbstractSet[ReplicaId],
) -> str:
    """Why a cluster of these members could decide nothing, in words; empty when it could.

    ``up`` are those that take part, a newcomer among them; ``voting`` those that are known to have been admitted.
    """
    members = following.replicas
    standing = up & set(members)
    needed = admissions_needed(len(members))
    waiting = {each for each in standing - voting if len(standing) - 1 < needed}
    voters = standing - waiting
    quorums = quorums_of(spec, following)
    if quorums.phase1(voters) and quorums.phase2(voters):
        return ""
    down = [each for each in members if each not in standing]
    text = (
        f"of the members that there would be ({_listed(members)}) only {_listed(sorted(standing)) or 'none'} can be "
        f"reached"
    )
    if waiting and not (quorums.phase1(standing) and quorums.phase2(standing)):
        waiting = set()
    if waiting:
        text += f", and replica {_listed(sorted(waiting))} could not vote before {needed} of the others had admitted it"
    elif quorums.phase1_size == quorums.phase2_size:
        text += f", and {quorums.phase1_size} are {_kind(quorums)}"
    else:
        text += f", and it takes {quorums.phase1_size} to elect a leader and {quorums.phase2_size} to decide"
    return f"{text}: bring replica {_listed(down)} up first, or replace or remove what is down before what lives"


def plan_change(
    spec: ProtocolSpec,
    configuration: Configuration,
    *,
    remove: ReplicaId = 0,
    newcomer: Member | None = None,
    options: Options | None = None,
    up: AbstractSet[ReplicaId],
    voting: AbstractSet[ReplicaId],
) -> Sequence[Configuration]:
    """The configurations to go through, one after the other: one, or two where one member stands for another and that
    cannot be done at once. The newcomer must vote before the second is begun.

    ``up`` and ``voting`` are as for `find_obstacle`, without the newcomer. Raises `UnsafeChangeError` when there is no
    way, and `ConfigurationError` for what can never be.
    """
    coming = frozenset() if newcomer is None else frozenset({newcomer.replica})
    at_once = next_configuration(spec, configuration, remove=remove, newcomer=newcomer, options=options)
    problem = find_obstacle(spec, at_once, up=up | coming, voting=voting)
    if not spec.capabilities.total_order:
        members = frozenset(configuration.replicas)
        if not quorums_of(spec, configuration).phase1(members & up & voting):
            missing = _listed(sorted(members - (up & voting)))
            raise UnsafeChangeError(
                f"too few of the members can be reached to tell what has been written: replica {missing} is missing; "
                "bring as many up as make a quorum first"
            )
        if members == {remove}:
            problem = f"replica {remove} alone holds the data, and nobody who stays has it"
    if not problem:
        return (at_once,)
    if remove and newcomer is not None:
        try:
            larger = next_configuration(spec, configuration, newcomer=newcomer)
            smaller = next_configuration(spec, larger, remove=remove, options=options)
        except ConfigurationError:
            raise UnsafeChangeError(problem) from None  # a grid, for example, has no room for one more
        if not (
            find_obstacle(spec, larger, up=up | coming, voting=voting)
            or find_obstacle(spec, smaller, up=up | coming, voting=voting | coming)
        ):
            return larger, smaller
    raise UnsafeChangeError(problem)


def _kind(quorums: Quorums) -> str:
    return "a majority" if isinstance(quorums, Majority) else "a quorum"


def _listed(replicas: Sequence[ReplicaId]) -> str:
    return ", ".join(map(str, replicas))
