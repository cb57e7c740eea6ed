"""The declared costs of the built-in protocols beside their papers', and the deviations that affect performance.

`papers.toml` holds them. A test measures our costs in virtual time, and the manual's tables come from the file.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cache
from importlib.resources import files
from typing import Literal, NamedTuple

import msgspec

from replica.consensus.interface import Options
from replica.files.textfiles import parse_toml


class Cost(NamedTuple):
    """The one-way delays and the messages between replicas for one operation on an idle cluster."""

    delays: int
    messages: int | None = None
    """None if a paper leaves it to the deployment."""


class OperationCosts(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The costs of a write or a read, with three and with five replicas."""

    ours: tuple[Cost, Cost]
    paper: tuple[Cost, Cost]
    checked: bool = False
    """The paper's delays were checked against its abstract or a passage of its text."""


class ProtocolCosts(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The costs of a protocol with these options."""

    protocol: str
    options: Options = {}
    at: Literal["leader", "head", "owner", "any replica", "fastest replica", "slowest replica"]
    """The replica that the client calls."""
    write: OperationCosts
    read: OperationCosts


class Deviation(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A difference between some protocols and their papers."""

    protocols: list[str]
    text: str
    unless: str = ""
    """An option that removes it."""
    only_with: str = ""
    """An option without which it does not apply."""

    def applies(self, protocol: str, options: Mapping[str, object]) -> bool:
        """Return True if a cluster of this protocol and these options has the deviation."""
        if protocol not in self.protocols or options.get(self.unless):
            return False
        return not self.only_with or bool(options.get(self.only_with))


class Declarations(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The contents of `papers.toml`."""

    costs: list[ProtocolCosts]
    deviations: list[Deviation]


@cache
def declarations() -> Declarations:
    """Return the declarations of all built-in protocols."""
    text = (files("bench.model") / "papers.toml").read_text(encoding="utf-8")
    return msgspec.convert(parse_toml(text, "papers.toml"), Declarations)


def describe_deviations(configurations: Iterable[tuple[str, Mapping[str, object]]]) -> list[str]:
    """Return a line for each deviation of these (protocol, options) pairs. It names the protocols that have it."""
    compared = list(configurations)
    lines = []
    for deviation in declarations().deviations:
        affected = dict.fromkeys(protocol for protocol, options in compared if deviation.applies(protocol, options))
        if affected:
            lines.append(f"{', '.join(affected)}: {deviation.text}")
    return lines
