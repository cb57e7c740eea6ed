"""M2Paxos: per-object ownership with majority quorums, built as WPaxos without zones.

**Reference.** Peluso, Turcu, Palmieri, Losa, Ravindran, *Making Fast Consensus Generally Faster* (DSN 2016).

**Idea.** No leader orders all commands, and no dependencies are computed. The owner of a command's object has it
accepted by a majority in one round trip. Any other replica forwards the command to the owner. If there is none, or it
is silent, the replica first acquires the object: a majority promises a ballot for that object alone.

**Implementation.** `replica.consensus.wpaxos` provides all of that: an owner, ballot and log per object, forwarding,
and stealing that carries over the decided prefix and the sessions. Its quorums count zones. Here each replica is its
own zone and any minority may fail, so both phases use majorities wherever the replicas are. With an even number of
members, phase 2 needs one replica less than a majority, which still intersects phase 1.

**Migration.** In the paper an object stays with its owner while that is up. The default policy here moves it after
three consecutive accesses from one other replica, so two replicas that share it do not pass it back and forth. `policy`
selects others.

**Limits.** Commands on several objects are not supported; the paper acquires all of them first. The limits of WPaxos
apply too.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replica.consensus.interface import (
    Configuration,
    ConfigurationError,
    Context,
    Protocol,
    ProtocolSpec,
    parse_options,
)
from replica.consensus.quorums import Quorums
from replica.consensus.simulation_spec import SimulationSpec
from replica.consensus.wpaxos import CAPABILITIES, WPaxos, WPaxosOptions
from replica.consensus.wpaxos.messages import MESSAGES, TABLES
from replica.consensus.wpaxos.options import quorums_of as quorums_by_zone
from replica.consensus.wpaxos.options import validate as validate_wpaxos

__all__ = ["PROTOCOL", "M2PaxosOptions", "quorums_of"]

ZONES: Final = ("f_z", "f_n", "zones")
"""Options of WPaxos that have no meaning here."""


class M2PaxosOptions(WPaxosOptions, frozen=True, kw_only=True):
    """The options of WPaxos, except those about zones."""


def without_zones(configuration: Configuration) -> Configuration:
    """Return the configuration without the members' zones and regions."""
    return replace(
        configuration, members=tuple(replace(member, zone="", region="") for member in configuration.members)
    )


def by_majority(configuration: Configuration, options: M2PaxosOptions) -> WPaxosOptions:
    """Return WPaxos options in which each replica is a zone and any minority may fail."""
    return replace(options, f_z=(len(configuration.members) - 1) // 2, f_n=0, zones=0)


def quorums_of(configuration: Configuration, options: M2PaxosOptions) -> Quorums:
    """Return majority quorums over the members."""
    return quorums_by_zone(without_zones(configuration), by_majority(configuration, options))


def validate(configuration: Configuration, options: M2PaxosOptions) -> None:
    """Raise `ConfigurationError`, naming the option, if the configuration is invalid."""
    for name in ZONES:
        if getattr(options, name) != getattr(WPaxosOptions(), name):
            raise ConfigurationError(f"protocol.options.{name}: M2Paxos has no zones; leave it out")
    validate_wpaxos(without_zones(configuration), by_majority(configuration, options))


def create(context: Context, options: M2PaxosOptions, *, bugs: frozenset[str] = frozenset()) -> Protocol:
    """Create a replica. ``bugs`` is for tests only (see `planted`)."""
    configuration = context.configuration
    bare = replace(context, configuration=without_zones(configuration))
    return WPaxos(bare, by_majority(configuration, options), successors=successors, bugs=bugs)


def successors(configuration: Configuration) -> Quorums:
    """Return majority quorums over the members of a proposed configuration."""
    return quorums_of(configuration, parse_options(PROTOCOL, configuration.options))


PROTOCOL: Final = ProtocolSpec(
    name="m2paxos",
    summary="M2Paxos: an owner for every key, acquired from a majority; owners decide by majorities.",
    capabilities=CAPABILITIES,
    messages=MESSAGES,
    tables=TABLES,
    options=M2PaxosOptions,
    create=create,
    validate=validate,
    quorums=quorums_of,
    inherits=True,
    simulation=SimulationSpec(invariants="m2paxos", slow_links=True),
)
