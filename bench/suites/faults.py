"""Schema and parser of the faults that a benchmark experiment injects.

A fault is a table in a suite file, or the equivalent text of a `--fault` flag:

    [[experiments.faults]]              --fault "3s kill leader for 2s"
    at_s = 3.0
    kind = "kill"
    replica = "leader"                  # or a number, or "follower"; resolved at injection time
    for_s = 2.0                         # time until it is healed (0: at the end of the run)

| kind | effect | required fields |
| --- | --- | --- |
| ``kill``, ``crash`` | ``kill -9``; healing restarts the replica from its data | ``replica`` |
| ``power-off`` | a lost machine: the replica falls silent; healing restarts it from its data | ``replica`` |
| ``stop`` | graceful shutdown; healing restarts the replica | ``replica`` |
| ``pause`` | SIGSTOP; healing resumes the replica | ``replica`` |
| ``drop`` | drops all messages from ``replica`` to ``peer`` | ``replica`` |
| ``slow`` | delays messages from ``replica`` to ``peer`` | ``replica``, ``delay_ms`` |
| ``flaky`` | drops a fraction of the messages from ``replica`` to ``peer`` | ``replica``, ``loss`` |
| ``partition`` | cuts replicas off from the others, both ways | ``group`` or ``replica`` |
| ``slow-disk`` | delays every fsync of ``replica`` | ``replica``, ``delay_ms`` |
| ``hung-disk`` | blocks every fsync of ``replica``; healing lets them complete | ``replica`` |
| ``heal`` | heals all active faults | |
| ``add`` | adds a member, which gets the next unused id | |
| ``remove`` | removes a member | ``replica`` |
| ``replace`` | replaces a member with a new, empty one | ``replica`` |
| ``switch`` | switches the cluster to another protocol, with ``options`` | ``protocol`` |

The last four are *reconfigurations*. They are permanent.

On real processes, faults are injected and healed one at a time, so a reconfiguration or a slow restart holds up the
next. The report gives the actual times, and flags a fault that was more than half a second late.

``follower`` is the first one that no fault has taken down or cut off, if there is one. To ``remove`` or ``replace``, it
is the first in any state.

Without ``peer``, a link fault affects all links of the replica. Examples of the text form: ``5s kill leader``,
``2s pause 3 for 1.5s``, ``2s drop 1 -> 2``, ``2s slow leader 50ms for 3s``, ``2s flaky 2 -> 1 0.3``,
``4s partition 1,2 for 2s``, ``1s slow-disk leader 20ms``, ``8s heal``, ``3s replace follower``,
``2s hung-disk leader for 5s``, ``3s switch fpaxos q1=3 q2=1``, ``3s power-off region ohio for 5s``,
``2s partition leader``.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from math import inf
from typing import Any, Final, Literal, TypeAlias

import msgspec

from replica.files.textfiles import parse_scalar

__all__ = [
    "CRASHES",
    "ON_DISKS",
    "ON_LINKS",
    "RECONFIGURATIONS",
    "Fault",
    "FaultError",
    "parse_fault",
    "parse_faults",
    "parse_scalar",
]


Kind: TypeAlias = Literal[
    "kill",
    "crash",
    "stop",
    "pause",
    "drop",
    "slow",
    "flaky",
    "partition",
    "slow-disk",
    "hung-disk",
    "heal",
    "add",
    "remove",
    "replace",
    "switch",
    "power-off",
]

ON_DISKS: Final = frozenset({"slow-disk", "hung-disk"})
CRASHES: Final = frozenset({"kill", "crash", "power-off"})
"""The faults that end a process without a shutdown."""
_ON_REPLICAS: Final = ON_DISKS | CRASHES | {"stop", "pause", "remove", "replace"}
_DISABLING: Final = CRASHES | {"stop", "pause", "hung-disk"}
_ON_REGIONS: Final = ("kill", "crash", "stop", "pause", "partition", "power-off")
RECONFIGURATIONS: Final = frozenset({"add", "remove", "replace", "switch"})
ON_LINKS: Final = frozenset({"drop", "slow", "flaky"})
_DELAYED: Final = frozenset({"slow", "slow-disk"})
_INJECTED: Final = ON_LINKS | {"partition", "slow-disk"}


class FaultError(ValueError):
    """A fault is invalid. The message names the field."""


class Fault(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One scheduled fault."""

    at_s: float
    """Injection time, in seconds from the start of the warm-up."""
    kind: Kind
    """The kind of fault."""
    replica: int | str = 0
    """The affected replica: an id, ``leader`` or ``follower``."""
    peer: int | str = 0
    """The receiving end of a link fault; 0 for all peers."""
    group: tuple[int, ...] = ()
    """The replica ids on one side of a partition."""
    for_s: float = 0.0
    """Time until the fault is healed; 0 for the rest of the run."""
    delay_ms: float = 0.0
    """Added delay, for ``slow`` and ``slow-disk``."""
    loss: float = 0.0
    """Probability of message loss, for ``flaky``."""
    protocol: str = ""
    """The protocol to ``switch`` to: a name or ``path.py:ATTRIBUTE``."""
    options: dict[str, int | float | str | bool] = {}
    """Its options. Those that it shares with the current protocol are kept by default."""
    region: str = ""
    """All replicas of this region, in place of ``replica`` or ``group``. The region's clients keep running."""

    def __post_init__(self) -> None:
        if not 0 <= self.at_s < 86_400:
            raise FaultError(f"at_s: {self.at_s} is not a time within a run")
        if not 0 <= self.for_s < 86_400:
            raise FaultError(f"for_s: {self.for_s} is not a duration")
        self._check_target()
        self._check_field("delay_ms", self.kind in _DELAYED, self.delay_ms > 0, "a positive one")
        is_flaky = self.kind == "flaky"
        self._check_field("loss", is_flaky, 0 < self.loss <= 1 if is_flaky else self.loss != 0, "a probability above 0")
        if self.kind in {"heal", *RECONFIGURATIONS} and self.for_s:
            raise FaultError(f"for_s: {self.kind} has no duration")
        self._check_field("protocol", self.kind == "switch", bool(self.protocol))
        if self.options and self.kind != "switch":
            raise FaultError(f"options: {self.kind} has none")

    def _check_target(self) -> None:
        """Raise `FaultError` unless the fault names the replica, link, group or region that its kind acts on."""
        for field in ("replica", "peer"):
            named = getattr(self, field)
            if isinstance(named, str) and named not in {"leader", "follower"}:
                raise FaultError(f'{field}: {named!r} is neither a number nor "leader" or "follower"')
            if isinstance(named, int) and named < 0:
                raise FaultError(f"{field}: {named} is not a replica id")
        if self.region and (self.kind not in _ON_REGIONS or self.replica or self.group):
            raise FaultError(f"region: is for {', '.join(_ON_REGIONS)}, in place of replica or group")
        isolates_one = self.kind == "partition" and bool(self.replica) and not self.group
        if not (self.region or isolates_one):
            forms = 'an id such as 2, "leader" or "follower"'
            self._check_field("replica", self.kind in _ON_REPLICAS | ON_LINKS, bool(self.replica), forms)
        if self.kind not in ON_LINKS and self.peer:
            raise FaultError(f"peer: {self.kind} has none")
        if self.peer and self.peer == self.replica:
            raise FaultError("peer: a replica has no link to itself")
        if not (self.region or isolates_one):
            self._check_field("group", self.kind == "partition", bool(self.group), "ids such as 1,2")

    def _check_field(self, field: str, is_needed: bool, is_given: bool, what: str = "one") -> None:
        if is_needed and not is_given:
            raise FaultError(f"{field}: {self.kind} needs {what}")
        if is_given and not is_needed:
            raise FaultError(f"{field}: {self.kind} has none")

    @property
    def injected(self) -> bool:
        """True if the replicas must be started with fault injection enabled."""
        return self.kind in _INJECTED

    @property
    def sync_delay_s(self) -> float:
        """The time that the fault adds to each of its replica's syncs."""
        return {"hung-disk": inf, "slow-disk": self.delay_ms / 1000}.get(self.kind, 0.0)

    def address_state(self, *, outlives_process: bool = True) -> Literal["", "refused", "silent"]:
        """Return what peers see at the replica's address during the fault; empty if it goes on answering."""
        if self.kind in {"kill", "crash", "stop"}:
            return "refused" if outlives_process else "silent"
        return "silent" if self.kind in {"pause", "partition", "power-off"} else ""

    def lost_regions(self, replicas: Sequence[int], regions: Mapping[int, str]) -> list[str]:
        """Return the regions that have no replica left if the fault hits ``replicas``, given each member's region."""
        lost = set(replicas) if self.address_state() else set()
        if self.kind == "partition" and 2 * len(lost) > len(regions):
            lost = regions.keys() - lost  # the minority is cut off, whichever side the fault names
        return sorted({*regions.values()} - {region for member, region in regions.items() if member not in lost} - {""})

    def choose_follower(
        self, followers: Sequence[int], leader: int, active: Sequence[tuple[Fault, Collection[int]]]
    ) -> int:
        """Return the replica that ``follower`` means, or 0. ``active`` has each active fault with its replicas."""
        if self.kind in RECONFIGURATIONS:  # so ``kill follower`` and then ``replace follower`` repair the cluster
            active = ()
        down = {replica for fault, replicas in active if fault.kind in _DISABLING for replica in replicas}
        sides = [replicas for fault, replicas in active if fault.kind == "partition"]
        cut_off = {replica for side in sides for replica in followers if (replica in side) != (leader in side)}
        return min(followers, key=lambda replica: (replica in down, replica in cut_off), default=0)

    def text(self) -> str:
        """Describe the fault for a plot or a table."""
        if self.region:
            return f"{self.kind} region {self.region}"
        link = f"{self.replica} → {self.peer or 'all'}"
        match self.kind:
            case "heal" | "add":
                return self.kind
            case "switch":
                options = (f"{name}={value}" for name, value in self.options.items())
                return " ".join(["switch to", self.protocol, *options])
            case "partition" if self.group:
                return f"partition {','.join(map(str, self.group))}"
            case "slow":
                return f"slow {link} by {self.delay_ms:g} ms"
            case "flaky":
                return f"flaky {link}, {self.loss:g} lost"
            case "drop":
                return f"drop {link}"
            case "slow-disk":
                return f"slow disk of {self.replica} by {self.delay_ms:g} ms"
            case "hung-disk":
                return f"hung disk of {self.replica}"
            case _:
                return f"{self.kind} {self.replica}"


# ----------------------------------------------------------------------------------------------------------- reading

_WORDS: Final = re.compile(
    r"""^\s*(?P<at>[\d.]+)\s*(?P<at_unit>ms|s)?\s+(?P<kind>[a-z-]+)
        (?:\s+(?P<who>leader|follower|\d+(?:\s*,\s*\d+)*)|\s+region\s+(?P<region>\S+))?
        (?:\s*(?:->|→)\s*(?P<peer>leader|follower|\d+))?
        (?:\s+(?P<amount>[\d.]+)\s*(?P<unit>ms|s|%)?)??
        (?:\s+for\s+(?P<for>[\d.]+)\s*(?P<for_unit>ms|s)?)?\s*$""",
    re.VERBOSE,
)

_SWITCH: Final = re.compile(
    r"\s*(?P<at>[\d.]+)\s*(?P<at_unit>ms|s)?\s+switch(?:\s+to)?\s+(?P<protocol>\S+)(?P<options>(?:\s+\w+=\S+)*)\s*"
)


def parse_fault(text: str) -> Fault:
    """Parse the text form of a fault. Raises `FaultError`."""
    if switch := _SWITCH.fullmatch(text):
        options = dict(each.split("=", 1) for each in switch["options"].split())
        fields = {"protocol": switch["protocol"], "options": {name: parse_scalar(options[name]) for name in options}}
        return _convert({"at_s": _seconds(switch, "at"), "kind": "switch", **fields}, f"fault {text!r}")
    result = _WORDS.match(text)
    if result is None:
        raise FaultError(
            f'fault: {text!r} cannot be read: expected for example "5s kill leader", "2s slow 1 -> 2 50ms for 3s" '
            'or "2s flaky leader 20%"'
        )
    kind = result["kind"]
    table: dict[str, Any] = {"at_s": _seconds(result, "at"), "kind": kind}
    who = result["who"]
    if who and kind == "partition" and who[0].isdigit():
        table["group"] = [int(part) for part in who.split(",")]
    elif who:
        table["replica"] = _name("replica", who)
    if result["region"]:
        table["region"] = result["region"]
    if result["peer"]:
        table["peer"] = _name("peer", result["peer"])
    if result["for"]:
        table["for_s"] = _seconds(result, "for")
    if result["amount"]:
        table |= _loss_or_delay(result)
    return _convert(table, f"fault {text!r}")


def _seconds(words: re.Match[str], group: str) -> float:
    return _number(f"{group}_s", words[group]) / (1000 if words[f"{group}_unit"] == "ms" else 1)


def _loss_or_delay(words: re.Match[str]) -> dict[str, float]:
    """Return the field that a fault's amount sets. Raises `FaultError` for the wrong kind of unit."""
    amount, unit = _number("amount", words["amount"]), words["unit"]
    if words["kind"] == "flaky":
        if unit in {"ms", "s"}:
            raise FaultError(
                f"fault {words.string!r}: loss: flaky needs a probability such as 20%, not {amount:g}{unit}; for a "
                'duration, add "for 2s"'
            )
        return {"loss": amount / (100 if unit == "%" else 1)}
    if unit == "%":
        raise FaultError(f"fault {words.string!r}: delay_ms: {amount:g}% is not a duration such as 50ms")
    return {"delay_ms": amount * (1000 if unit == "s" else 1)}


def parse_faults(tables: Sequence[Mapping[str, Any] | str], *, replicas: int = 0) -> list[Fault]:
    """Parse faults from tables or text, and sort them by time. Raises `FaultError`.

    If the cluster size ``replicas`` is given, replica ids are checked against it.
    """
    faults = [
        parse_fault(table) if isinstance(table, str) else _convert(dict(table), f"faults[{number}]")
        for number, table in enumerate(tables)
    ]
    if replicas:
        _check_members(faults, replicas)
    return sorted(faults, key=lambda fault: fault.at_s)


def _check_members(faults: Sequence[Fault], replicas: int) -> None:
    """Check the replica ids against the membership at each fault's time, as far as it is known beforehand."""
    highest, gone = replicas, set[int]()
    for number, fault in sorted(enumerate(faults), key=lambda each: each[1].at_s):
        named = [each for each in (fault.replica, fault.peer, *fault.group) if isinstance(each, int)]
        if max(named, default=0) > highest:
            raise FaultError(f"faults[{number}]: there is no replica {max(named)} among {highest}")
        if left := gone.intersection(named):
            raise FaultError(f"faults[{number}]: replica {min(left)} is no longer a member at {fault.at_s:g} s")
        if fault.kind == "partition" and len(set(fault.group)) + bool(fault.replica) >= replicas:
            raise FaultError(f"faults[{number}]: group: no replica is left on the other side")
        if fault.kind == "remove" and replicas == 1:
            raise FaultError(f"faults[{number}]: the last member cannot be removed")
        highest += fault.kind in {"add", "replace"}
        replicas += (fault.kind == "add") - (fault.kind == "remove")
        if fault.kind in {"remove", "replace"} and isinstance(fault.replica, int):
            gone.add(fault.replica)


def _convert(table: dict[str, Any], where: str) -> Fault:
    try:
        return msgspec.convert(table, Fault)
    except msgspec.ValidationError as error:
        raise FaultError(f"{where}: {error}") from None


def _number(field: str, text: str) -> float:
    try:
        return float(text)
    except ValueError:
        raise FaultError(f"{field}: {text!r} is not a number") from None


def _name(field: str, text: str) -> int | str:
    if text.isdecimal():
        return int(text)
    if "," in text:
        raise FaultError(f"{field}: {text!r} names several; only a partition has a group, so give each replica a fault")
    return text
