"""Network topologies: regions, and the latency, jitter, loss and bandwidth between them.

A topology is a table of pings (`deploy.ping_tables`), or a TOML file, given by name (those in ``deploy/topologies``) or
by path:

    summary = "two coasts"
    [regions]                 # replicas are placed round-robin, in this order
    names = ["va", "oh", "ca"]
    replicas = ["va", "oh"]   # optional: the order to use instead; other regions have only clients
    [round_trip_ms]           # between two regions, in either order; "va.va" is within one
    "va.oh" = 10.5
    [link]                    # optional: defaults for links between different regions, per direction
    jitter_ms = 0.5           # of the one-way delay
    jitter_shape = "normal"   # jitter_ms is the standard deviation; with "uniform", the maximum deviation
    loss = 0.0                # probability of losing a message between replicas; client streams retransmit instead
    bandwidth_mbit_s = 0      # 0: unlimited
    [links."va.ca"]           # optional: replaces [link] for one pair
    loss = 0.001

`Topology.link_between` gives the one-way link that shapes both replica and client traffic. If a pair has a figure for
each order, half of each is the delay in that direction, so the round trip is their mean.
"""

from __future__ import annotations

import math
import os
from importlib.resources import files
from itertools import combinations
from typing import Any, Final, Literal

import msgspec
import tomli_w

from deploy.ping_tables import PingTableError, parse_pings
from replica.textfiles import TextFileError, is_toml_name, parse_toml, read_text

MISSING_SHOWN_MAX: Final = 50


class TopologyError(ValueError):
    """A topology is invalid; the message names the field."""


class Link(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Jitter, loss probability and bandwidth of a link, per direction."""

    jitter_ms: float = 0.0
    jitter_shape: Literal["uniform", "normal"] = "normal"
    loss: float = 0.0
    bandwidth_mbit_s: float = 0.0


class OneWayLink(msgspec.Struct, frozen=True, kw_only=True):
    """Delay, jitter, loss and rate of one direction between two regions."""

    delay_ms: float
    jitter_ms: float
    jitter_shape: Literal["uniform", "normal"]
    loss: float
    rate_bytes_s: float

    @property
    def harmless(self) -> bool:
        """True if the link needs no shaping."""
        return not (self.delay_ms or self.jitter_ms or self.loss or self.rate_bytes_s)


class Regions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The regions, in the order in which replicas are placed."""

    names: tuple[str, ...]
    replicas: tuple[str, ...] = ()
    """If given, replicas are placed in this order instead. A region may repeat; one left out has only clients."""


class Topology(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Regions and the round trips between them, in milliseconds."""

    regions: Regions
    round_trip_ms: dict[str, float] = {}
    link: Link = Link()
    links: dict[str, Link] = {}
    summary: str = ""

    def region_of(self, index: int) -> str:
        """Return the region of the replica with this zero-based index."""
        order = self.regions.replicas or self.regions.names
        return order[index % len(order)]

    @property
    def replica_regions(self) -> tuple[str, ...]:
        """The distinct regions in which replicas are placed."""
        return tuple(dict.fromkeys(self.regions.replicas or self.regions.names))

    @property
    def shaped(self) -> bool:
        """True if any link needs shaping."""
        return any(
            not self.link_between(one, other).harmless for one in self.regions.names for other in self.regions.names
        )

    def link_between(self, one: str, other: str) -> OneWayLink:
        """Return the link from one region to another, or within one."""
        link = self.links.get(f"{one}.{other}") or self.links.get(f"{other}.{one}")
        if link is None:
            link = self.link if one != other else Link()
        return OneWayLink(
            delay_ms=self.delay(one, other),
            jitter_ms=link.jitter_ms,
            jitter_shape=link.jitter_shape,
            loss=link.loss,
            rate_bytes_s=link.bandwidth_mbit_s * 1e6 / 8,
        )

    def round_trip(self, one: str, other: str) -> float:
        """Return the round trip in milliseconds; 0 within a region that declares none."""
        return self.delay(one, other) + self.delay(other, one)

    def missing_pairs(self) -> list[tuple[str, str]]:
        """Return the pairs of regions that have no round trip in either order."""
        pairs = combinations(self.regions.names, 2)
        return [
            (one, other) for one, other in pairs if not {f"{one}.{other}", f"{other}.{one}"} & self.round_trip_ms.keys()
        ]

    def delay(self, one: str, other: str) -> float:
        """Return the one-way delay from one region to another, in milliseconds."""
        for pair in (f"{one}.{other}", f"{other}.{one}"):
            if pair in self.round_trip_ms:
                return self.round_trip_ms[pair] / 2
        return 0.0


def available() -> list[str]:
    """Return the names of the built-in topologies."""
    directory = files("deploy") / "topologies"
    return sorted(entry.name.removesuffix(".toml") for entry in directory.iterdir() if entry.name.endswith(".toml"))


def is_topology_file(name: str) -> bool:
    """Return True if ``name`` is a path, and not empty or the name of a built-in topology."""
    return bool(name) and name not in available()


def format_topology(topology: Topology) -> str:
    """Return a topology as TOML."""
    return tomli_w.dumps(msgspec.to_builtins(topology))


def load_topology(name: str) -> Topology:
    """Load a built-in topology by name, or a TOML file or a table of pings by path. Raises `TopologyError`."""
    if name in available():
        text = (files("deploy") / "topologies" / f"{name}.toml").read_text(encoding="utf-8")
    elif is_toml_name(name) or os.path.isfile(name):
        try:
            text = read_text(name)
        except OSError as error:
            raise TopologyError(f"topology: {name} cannot be read: {error.strerror}") from None
        except TextFileError as error:
            raise TopologyError(f"topology: {error}") from None
    else:
        raise TopologyError(
            f"topology: there is no {name!r} (there are: {', '.join(available())}; "
            "or give a .toml file, or a file with a table of pings)"
        )
    parse = _parse_pings if is_topology_file(name) and not is_toml_name(name) else _parse_toml
    topology = parse(text, name)
    _validate(name, topology)
    return topology


def _parse_pings(text: str, name: str) -> Topology:
    try:
        sites, trips_ms = parse_pings(text)
    except PingTableError as error:
        raise TopologyError(f"topology: {name} is not a table of pings, or a .toml file: {error}") from None
    return Topology(Regions(sites), {f"{one}.{other}": trip_ms for (one, other), trip_ms in trips_ms.items()})


def _parse_toml(text: str, name: str) -> Topology:
    try:
        table = parse_toml(text, name)
        for field in ("round_trip_ms", "links"):
            if isinstance(table.get(field), dict):
                table[field] = _join_dotted_keys(table[field], f"{name}: {field}", of_tables=field == "links")
        return msgspec.convert(table, Topology)
    except TextFileError as error:
        raise TopologyError(f"topology: {error}") from None
    except msgspec.ValidationError as error:
        raise TopologyError(f"topology: {name}: {error}") from None


def _join_dotted_keys(table: dict[str, Any], where: str, *, of_tables: bool) -> dict[str, Any]:
    """Return ``table`` keyed by pairs of regions. TOML reads an unquoted ``a.b`` as a key of the nested table ``a``."""
    pairs: dict[str, Any] = {}
    pending = list(table.items())
    for key, value in pending:
        nested = isinstance(value, dict) and bool(value)
        if nested and (not of_tables or all(isinstance(inner, dict) for inner in value.values())):
            pending.extend((f"{key}.{part}", inner) for part, inner in value.items())
        elif key in pairs:
            raise TopologyError(f"topology: {where}: {key} is given twice")
        else:
            pairs[key] = value
    return pairs


def _validate(name: str, topology: Topology) -> None:
    names = topology.regions.names
    if not names or len(set(names)) != len(names):
        raise TopologyError(f"topology: {name}: regions.names must be distinct and at least one")
    for region in topology.regions.replicas:
        if region not in names:
            raise TopologyError(f"topology: {name}: regions.replicas: {region!r} is not one of {', '.join(names)}")
    known = {f"{one}.{other}" for one in names for other in names}  # region names may contain dots
    for field, pairs in (("round_trip_ms", topology.round_trip_ms), ("links", topology.links)):
        for pair in pairs:
            if pair not in known:
                raise TopologyError(f"topology: {name}: {field}: {pair!r} is not REGION.REGION of {', '.join(names)}")
    for pair, value in topology.round_trip_ms.items():
        if not (value >= 0 and math.isfinite(value)):
            raise TopologyError(f"topology: {name}: round_trip_ms.{pair}: {value} is not a duration")
    if missing := [f"{one}.{other}" for one, other in topology.missing_pairs()]:
        more = f" and {len(missing) - MISSING_SHOWN_MAX} more" if len(missing) > MISSING_SHOWN_MAX else ""
        listed = f"{', '.join(missing[:MISSING_SHOWN_MAX])}{more} {'is' if len(missing) == 1 else 'are'}"
        raise TopologyError(f"topology: {name}: round_trip_ms: {listed} missing")
    for title, link in (("link", topology.link), *((f"links.{pair}", link) for pair, link in topology.links.items())):
        if not 0 <= link.loss < 1:
            raise TopologyError(f"topology: {name}: {title}.loss: {link.loss} is not a probability below 1")
        for field in ("jitter_ms", "bandwidth_mbit_s"):
            value = getattr(link, field)
            if not (value >= 0 and math.isfinite(value)):
                raise TopologyError(f"topology: {name}: {title}.{field}: {value} is not a number of at least 0")
