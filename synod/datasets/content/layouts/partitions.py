"""Hive partitioning: columns whose values are in directory names such as ``year=2023``."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final
from urllib.parse import unquote

NULL: Final = "__HIVE_DEFAULT_PARTITION__"

_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,17}")


def partition_values(name: str) -> dict[str, str | None]:
    """Parse the partition values in a file's path."""
    pairs = (part.split("=", 1) for part in name.split("/")[:-1] if "=" in part[1:])
    return {unquote(key): None if value == NULL else unquote(value) for key, value in pairs}


def partition_types(names: Iterable[str]) -> dict[str, str]:
    """Infer each partition column's type: int32 as in pyarrow, int64 if needed, text if digits would be lost."""
    values: dict[str, set[str]] = {}
    for name in names:
        for key, value in partition_values(name).items():
            values.setdefault(key, set()).update(() if value is None else (value,))
    types = dict.fromkeys(values, "string")
    for key, found in values.items():
        if found and all(map(_INTEGER.fullmatch, found)):
            types[key] = "int32" if all(abs(int(each)) < 1 << 31 for each in found) else "int64"
    return types
