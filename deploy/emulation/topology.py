"""Network topologies: regions, and the latency, jitter, loss and bandwidth between them.

A topology is a table of pings (`deploy.emulation.ping_tables`), or a TOML file, given by name (those in
``deploy/topologies``) or by path:

    summary = "two coasts"
    [regions]                 # replicas are placed round-robin, in this order
    names = ["va", "oh", "ca"]
    replicas = ["va", "oh"]   # optional: the order to use instead; other regions have only clients
    [round_trip_ms]           # between two regions, in either order; "va.va" is within one
    "va.oh" = 10.5
    [link]                    # optional: defaults for links between different regions, per direction
    jitter_ms = 0.5           # of the one-way delay
    jitter_shape = "normal"   # jitter_ms is the standard deviation; with "uniform", the maximum deviation
    loss = 0.0                # probability of losing a packet; if the transport shapes the links, a whole message
    bandwidth_mbit_s = 0      # 0: unlimited
    [links."va.ca"]           # optional: replaces [link] for one pair
    loss = 0.001

`Topology.link_between` gives the one-way link that shapes both replica and client traffic. If a pair has a figure for
each order, half of each is the delay in that direction, so the round trip is their mean.
"""

from __future__ import annotations

import csv
import math
import os
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import lru_cache
from importlib.resources import files
from itertools import combinations, islice
from pathlib import Path
from typing import Any, Final, Literal

import msgspec
import tomli_w

from replica.files.textfiles import TextFileError, is_toml_name, parse_toml, read_text

NAMES_SHOWN_MAX: Final = 50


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

    @property
    def lossy(self) -> bool:
        """True if a link between the regions of replicas has loss."""
        return any(self.link_between(one, other).loss for one in self.replica_regions for other in self.replica_regions)

    @property
    def limits_bandwidth(self) -> bool:
        """True if any link has a bandwidth."""
        return any(link.bandwidth_mbit_s for link in (self.link, *self.links.values()))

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
        return list(_missing_pairs(self))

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


def split_selection(name: str) -> tuple[str, str]:
    """Split ``pings.csv#a,b`` into the file or built-in name, and the selection of sites with its ``#``."""
    source, mark, sites = name.rpartition("#")
    if not mark or os.path.isfile(name):
        return name, ""
    return source, mark + sites


def is_topology_file(name: str) -> bool:
    """Return True if ``name`` is a path, and not empty or the name of a built-in topology."""
    return bool(name) and split_selection(name)[0] not in available()


def resolve_topology(name: str) -> str:
    """Return a name for the same topology that holds in any working directory, and has no symbolic links."""
    source, selection = split_selection(name)
    return f"{Path(source).resolve()}{selection}" if is_topology_file(name) else name


def format_topology(topology: Topology) -> str:
    """Return a topology as TOML."""
    return tomli_w.dumps(msgspec.to_builtins(topology))


def load_topology(name: str) -> Topology:
    """Load a built-in topology by name, or a TOML file or a table of pings by path. Raises `TopologyError`.

    ``NAME#a,b`` has only those sites, in that order, and ``NAME#-a,-b`` all others.
    """
    return load_measured_sites(name, ())[0]


def load_measured_sites(name: str, optional: Collection[str]) -> tuple[Topology, list[str]]:
    """Like `load_topology`, but leave out the ``optional`` sites that lack a round trip, and return those too."""
    source, selection = split_selection(name)
    topology = _parse(_read(source), source, selection, frozenset(optional))
    omitted = [site for site in _incomplete_sites(topology, optional) if site in optional]
    if omitted:
        topology = _restrict(source, topology, [site for site in topology.regions.names if site not in omitted])
    _require_all_pairs(source, topology)
    return topology, omitted


def _read(name: str) -> str:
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
    return text


@lru_cache(maxsize=4)  # one benchmark run loads its topology about 20 times, and a log of 80,000 pings takes 2 s
def _parse(text: str, name: str, selection: str, optional: frozenset[str]) -> Topology:
    if is_topology_file(name) and not is_toml_name(name):
        topology = _parse_pings(text, name, selection, optional)
    else:
        topology = _parse_toml(text, name)
    _validate(name, topology)
    if selection:
        return _restrict(name, topology, _selected_sites(name, selection, topology.regions.names))
    return topology


def _parse_pings(text: str, name: str, selection: str, optional: frozenset[str]) -> Topology:
    from deploy.emulation.ping_tables import PingTableError, parse_pings  # slow to import, and seldom needed

    cells = set(_selection_cells(selection))
    only_excludes = all(cell.startswith("-") for cell in cells)

    def is_needed(site: str) -> bool:
        return (only_excludes or site in cells) and f"-{site}" not in cells and site not in optional

    try:
        sites, trips_ms = parse_pings(text, is_needed)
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
    known = set(names)
    for field, pairs in (("round_trip_ms", topology.round_trip_ms), ("links", topology.links)):
        for pair in pairs:
            if not _split_pair(pair, known):
                raise TopologyError(f"topology: {name}: {field}: {pair!r} is not REGION.REGION of {', '.join(names)}")
    for pair, value in topology.round_trip_ms.items():
        if not (value >= 0 and math.isfinite(value)):
            raise TopologyError(f"topology: {name}: round_trip_ms.{pair}: {value} is not a duration")
    for title, link in (("link", topology.link), *((f"links.{pair}", link) for pair, link in topology.links.items())):
        if not 0 <= link.loss < 1:
            raise TopologyError(f"topology: {name}: {title}.loss: {link.loss} is not a probability below 1")
        for field in ("jitter_ms", "bandwidth_mbit_s"):
            value = getattr(link, field)
            if not (value >= 0 and math.isfinite(value)):
                raise TopologyError(f"topology: {name}: {title}.{field}: {value} is not a number of at least 0")


def _split_pair(pair: str, names: set[str]) -> list[tuple[str, str]]:
    """Return the readings of ``REGION.REGION``. Region names may contain dots."""
    halves = ((pair[:at], pair[at + 1 :]) for at, character in enumerate(pair) if character == ".")
    return [(one, other) for one, other in halves if one in names and other in names]


def _selection_cells(selection: str) -> list[str]:
    cells = next(csv.reader([" ".join(selection[1:].splitlines())], skipinitialspace=True), [])
    return [cell.strip() for cell in cells]


def _selected_sites(name: str, selection: str, names: Sequence[str]) -> list[str]:
    cells = _selection_cells(selection)
    known = set(names)
    chosen, excluded = [], set()
    for site in cells:
        if site in known:
            chosen.append(site)
        elif site.startswith("-") and site[1:] in known:
            excluded.add(site[1:])
        else:
            raise TopologyError(f"topology: {name} has no site {site!r} (there are: {_list(names, len(names))})")
    if not cells or len(set(chosen)) < len(chosen):
        raise TopologyError(f"topology: {name}{selection}: name each wanted site once, as in {name}#SITE,SITE")
    return [site for site in chosen or names if site not in excluded]


def _restrict(name: str, topology: Topology, sites: Sequence[str]) -> Topology:
    kept = set(sites)
    replicas = tuple(site for site in topology.regions.replicas if site in kept)
    if not sites or (topology.regions.replicas and not replicas):
        raise TopologyError(f"topology: {name}: no site for a replica is left")
    return msgspec.structs.replace(
        topology,
        regions=Regions(tuple(sites), replicas),
        round_trip_ms={pair: trip_ms for pair, trip_ms in topology.round_trip_ms.items() if _split_pair(pair, kept)},
        links={pair: link for pair, link in topology.links.items() if _split_pair(pair, kept)},
    )


def _measured_peers(topology: Topology) -> dict[str, set[str]]:
    """Return, for each site, the other sites to which it has a round trip."""
    names = set(topology.regions.names)
    peers: dict[str, set[str]] = {site: set() for site in topology.regions.names}
    for pair in topology.round_trip_ms:
        for one, other in _split_pair(pair, names):
            if one != other:
                peers[one].add(other)
                peers[other].add(one)
    return peers


def _incomplete_sites(topology: Topology, optional: Collection[str] = ()) -> list[str]:
    """Return sites without which every pair has a round trip, preferring ``optional`` ones and those with few times."""
    peers = _measured_peers(topology)
    complete: set[str] = set()
    for site in sorted(peers, key=lambda site: (site in optional, -len(peers[site]))):
        if complete <= peers[site]:
            complete.add(site)
    return [site for site in peers if site not in complete]


def _missing_pairs(topology: Topology) -> Iterator[tuple[str, str]]:
    peers = _measured_peers(topology)
    return ((one, other) for one, other in combinations(peers, 2) if other not in peers[one])


def _require_all_pairs(name: str, topology: Topology) -> None:
    """Raise `TopologyError` if a pair has no round trip. A log of many hosts lacks millions, which are not listed."""
    peers = _measured_peers(topology)
    count = math.comb(len(peers), 2) - sum(map(len, peers.values())) // 2
    if not count:
        return
    missing = _list(map(".".join, _missing_pairs(topology)), count)
    zeros = "" if is_toml_name(name) else " (0 is no measurement)"
    remedy = f"select sites, as in '{name}#SITE,SITE,SITE'"
    incomplete = _incomplete_sites(topology)
    if len(incomplete) <= NAMES_SHOWN_MAX:
        remedy = f"leave out sites, as in '{name}#-{',-'.join(incomplete)}'"
    raise TopologyError(
        f"topology: {name}: round_trip_ms: {missing} {'is' if count == 1 else 'are'} missing{zeros}. "
        f"Add the times, or {remedy}"
    )


def _list(names: Iterable[str], count: int) -> str:
    more = f" and {count - NAMES_SHOWN_MAX} more" if count > NAMES_SHOWN_MAX else ""
    return ", ".join(islice(names, NAMES_SHOWN_MAX)) + more
