"""Restores the frozen data classes that an earlier release pickled with fewer fields."""

from __future__ import annotations

from dataclasses import fields
from typing import Any, TypeVar

T = TypeVar("T", bound=type)


def unpickle_with_defaults(cls: T) -> T:
    """Decorate a frozen data class with slots. Its new fields must come last, and have defaults."""

    def restore(self: Any, state: list[Any]) -> None:
        for number, each in enumerate(fields(self)):
            object.__setattr__(self, each.name, state[number] if number < len(state) else each.default)

    cls.__setstate__ = restore  # type: ignore[attr-defined]
    return cls
