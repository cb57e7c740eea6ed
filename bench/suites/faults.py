"""Faults of an experiment: what breaks, and when.

A fault is a table, in a suite's TOML or from a flag, which says the same in words:

    [[experiments.faults]]              --fault "3s kill leader for 2s"
    at_s = 3.0
    kind = "kill"
    replica = "leader"                  # or a number, or "follower"; "leader" is whoever leads at that moment
    for_s = 2.0                         # healed after so long (0: when the run is over)

| kind | does | needs |
| --- | --- | --- |
| ``kill`` | ``kill -9``; healing starts it again from its data | ``replica`` |
| ``crash`` | another name of ``kill`` | ``replica`` |
| ``stop`` | asks it to shut down in order; healing starts it again | ``replica`` |
| ``pause`` | takes its processor away (SIGSTOP); healing gives it back | ``replica`` |
| ``drop`` | messages from ``replica`` to ``peer`` are lost | ``replica``, ``peer`` |
| ``slow`` | messages from ``replica`` to ``peer`` take ``delay_ms`` longer | ``replica``, ``peer``, ``delay_ms`` |
| ``flaky`` | a share ``loss`` of the messages from ``replica`` to ``peer`` is lost | ``replica``, ``peer``, ``loss`` |
| ``partition`` | no message crosses between ``group`` and the others, either way | ``group`` |
| ``slow-disk`` | every sync of ``replica`` takes ``delay_ms`` longer | ``replica``, ``delay_ms`` |
| ``heal`` | undoes every fault there is | |

``peer`` may be left out: then all links of the replica are meant. In words: ``5s kill leader``,
``2s pause 3 for 1.5s``, ``2s drop 1 -> 2``, ``2s slow leader 50ms for 3s``, ``2s flaky 2 -> 1 0.3``,
``4s partition 1,2 for 2s``, ``1s slow-disk leader 20ms``, ``8s heal``.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal, TypeAlias

import msgspec

__all__ = ["ON_LINKS", "Fault", "FaultError", "parse_fault", "parse_faults"]

Kind: TypeAlias = Literal["kill", "crash", "stop", "pause", "drop", "slow", "flaky", "partition", "slow-disk", "heal"]

_ON_REPLICAS: Final = frozenset({"kill", "crash", "stop", "pause", "slow-disk"})
ON_LINKS: Final = frozenset({"drop", "slow", "flaky"})
_DELAYED: Final = frozenset({"slow", "slow-disk"})
_INJECTED: Final = ON_LINKS | {"partition", "slow-disk"}


class FaultError(ValueError):
    """A fault that cannot be injected; the text names the field."""


class Fault(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One fault of a timeline; see the module's text."""

    at_s: float
    kind: Kind
    replica: int | str = 0
    peer: int | str = 0
    group: tuple[int, ...] = ()
    for_s: float = 0.0
    delay_ms: float = 0.0
    loss: float = 0.0

    def __post_init__(self) -> None:
        if not 0 <= self.at_s < 86_400:
            raise FaultError(f"at_s: {self.at_s} is not a time within a run")
        if not 0 <= self.for_s < 86_400:
            raise FaultError(f"for_s: {self.for_s} is not a duration")
        for field in ("replica", "peer"):
            named = getattr(self, field)
            if isinstance(named, str) and named not in {"leader", "follower"}:
                raise FaultError(f'{field}: {named!r} is neither a number nor "leader" or "follower"')
            if isinstance(named, int) and named < 0:
                raise FaultError(f"{field}: {named} is no replica")
        if self.kind in _ON_REPLICAS | ON_LINKS and not self.replica:
            raise FaultError(f"replica: {self.kind} needs one")
        if self.kind not in _ON_REPLICAS | ON_LINKS and self.replica:
            raise FaultError(f"replica: {self.kind} has none")
        if self.kind not in ON_LINKS and self.peer:
            raise FaultError(f"peer: {self.kind} has none")
        if self.peer and self.peer == self.replica:
            raise FaultError("peer: a replica has no link to itself")
        if (self.kind == "partition") != bool(self.group):
            raise FaultError(f"group: {self.kind} {'needs one' if self.kind == 'partition' else 'has none'}")
        if (self.kind in _DELAYED) != (self.delay_ms > 0):
            raise FaultError(f"delay_ms: {self.kind} {'needs a positive one' if self.kind in _DELAYED else 'has none'}")
        if (self.kind == "flaky") != (self.loss > 0) or not 0 <= self.loss <= 1:
            raise FaultError(
                f"loss: {self.kind} {'needs a probability above 0' if self.kind == 'flaky' else 'has none'}"
            )
        if self.kind == "heal" and self.for_s:
            raise FaultError("for_s: healing is not undone")

    @property
    def injected(self) -> bool:
        """Does it need replicas that were started with fault injection?"""
        return self.kind in _INJECTED

    def text(self) -> str:
        """In words, as a plot or a table has it."""
        link = f"{self.replica} → {self.peer or 'all'}"
        match self.kind:
            case "heal":
                return "heal"
            case "partition":
                return f"partition {','.join(map(str, self.group))}"
            case "slow":
                return f"slow {link} by {self.delay_ms:g} ms"
            case "flaky":
                return f"flaky {link}, {self.loss:g} lost"
            case "drop":
                return f"drop {link}"
            case "slow-disk":
                return f"slow disk of {self.replica} by {self.delay_ms:g} ms"
            case _:
                return f"{self.kind} {self.replica}"


# ----------------------------------------------------------------------------------------------------------- reading

_WORDS: Final = re.compile(
    r"""^\s*(?P<at>[\d.]+)\s*s?\s+(?P<kind>[a-z-]+)
        (?:\s+(?P<who>leader|follower|\d+(?:\s*,\s*\d+)*))?
        (?:\s*(?:->|→)\s*(?P<peer>leader|follower|\d+))?
        (?:\s+(?P<amount>[\d.]+)\s*(?P<unit>ms|s)?)??
        (?:\s+for\s+(?P<for>[\d.]+)\s*s?)?\s*$""",
    re.VERBOSE,
)


def parse_fault(text: str) -> Fault:
    """A fault in words. Raises `FaultError`."""
    result = _WORDS.match(text)
    if result is None:
        raise FaultError(
            f'fault: {text!r} cannot be read: expected for example "5s kill leader", "2s slow 1 -> 2 50ms for 3s"'
        )
    kind = result["kind"]
    table: dict[str, Any] = {"at_s": _number("at_s", result["at"]), "kind": kind}
    who = result["who"]
    if who and kind == "partition":
        table["group"] = [int(part) for part in who.split(",")] if who[0].isdigit() else who
    elif who:
        table["replica"] = _name("replica", who)
    if result["peer"]:
        table["peer"] = _name("peer", result["peer"])
    if result["for"]:
        table["for_s"] = _number("for_s", result["for"])
    if result["amount"]:
        amount = _number("amount", result["amount"])
        if kind == "flaky":
            table["loss"] = amount
        else:
            table["delay_ms"] = amount * (1000 if result["unit"] == "s" else 1)
    return _convert(table, f"fault {text!r}")


def parse_faults(tables: Sequence[Mapping[str, Any] | str], *, replicas: int = 0) -> list[Fault]:
    """The faults of a timeline, in order of time, from tables or words.

    ``replicas``: how many there are, if that is known: nobody beyond them may be named. Raises `FaultError`, a
    `ValueError`, which names the field.
    """
    faults = [
        parse_fault(table) if isinstance(table, str) else _convert(dict(table), f"faults[{number}]")
        for number, table in enumerate(tables)
    ]
    if replicas:
        for number, fault in enumerate(faults):
            named = [each for each in (fault.replica, fault.peer, *fault.group) if isinstance(each, int)]
            if max(named, default=0) > replicas:
                raise FaultError(f"faults[{number}]: there is no replica {max(named)} among {replicas}")
            if fault.kind == "partition" and len(set(fault.group)) >= replicas:
                raise FaultError(f"faults[{number}]: group: nobody is left on the other side")
    return sorted(faults, key=lambda fault: fault.at_s)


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
        raise FaultError(f"{field}: {text!r} names several; only a partition has a group")
    return text
