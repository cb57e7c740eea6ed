"""The file that says how the code differs on purpose from the last release."""

from pathlib import Path
from typing import Annotated

import msgspec

from tests.support.releases import PREVIOUS

CHANGES = Path(__file__).with_name(f"{PREVIOUS[:7]}.toml")

Reason = Annotated[str, msgspec.Meta(min_length=1)]


class LeftOut(msgspec.Struct, forbid_unknown_fields=True):
    """Tests of the release's manual that do not run, because an upgrade step changes their examples."""

    tests: list[str]
    reason: Reason


class Difference(msgspec.Struct, forbid_unknown_fields=True):
    """Results of `tests.last_release.programs` that have changed on purpose."""

    paths: list[str]
    reason: Reason


class AddedCost(msgspec.Struct, forbid_unknown_fields=True):
    """By how much the costs of `tests.last_release.costs` that match a pattern have grown on purpose."""

    path: str
    amount: int
    reason: Reason


class Changes(msgspec.Struct, forbid_unknown_fields=True):
    left_out: list[LeftOut] = []
    differences: list[Difference] = []
    added_costs: list[AddedCost] = []


def read_changes():
    return msgspec.toml.decode(CHANGES.read_bytes(), type=Changes)
