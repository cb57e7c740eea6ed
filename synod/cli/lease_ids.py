"""The type of an argument that names a lease."""

from __future__ import annotations

import re
from typing import Any

import click


class LeaseId(click.IntRange):
    """A decimal lease id. The error for a hexadecimal one, as etcdctl prints it, gives the decimal form."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parse the id, or fail with a usage error."""
        if isinstance(value, str) and re.fullmatch(r"(0[xX])?[0-9a-fA-F]{1,16}", value):
            # etcdctl pads ids to 16 digits: its 0000000000000010 is lease 16.
            is_padded = re.fullmatch(r"0[0-9]{15}", value) and int(value, 16) != int(value)
            if is_padded or not value.isdecimal():
                hint = f"If {value} is from etcdctl, pass {int(value, 16)}."
                self.fail(f"lease ids are decimal, without leading zeros. {hint}", param, ctx)
        return super().convert(value, param, ctx)
