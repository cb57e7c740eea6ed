"""Sorting and keyset pagination of search results in memory.

A page token holds the sort values of the last result, so any server can continue it, and entities that are created
between two pages cause neither repeats nor gaps.
"""

from __future__ import annotations

import base64
import math
from bisect import bisect_right
from collections.abc import Callable, Sequence
from typing import Any, Final, TypeAlias, TypeVar

import msgspec

from synod.metadata.mlflow.api.errors import invalid

T = TypeVar("T")

SortKey: TypeAlias = tuple[Callable[[T], Any], bool]
"""A function that returns a number, a string or None, and whether the order is descending."""

RESULTS_MAX: Final = 50_000

_values = msgspec.msgpack.Decoder(list[int | float | str | None])


def validate_max_results(max_results: int, most: int = RESULTS_MAX) -> None:
    """Raise `MlflowError` unless a page size is from 1 to ``most``."""
    if not 1 <= max_results <= most:
        raise invalid(f"Invalid value {max_results} for parameter 'max_results': it must be from 1 to {most}.")


def paginate(
    items: Sequence[T], keys: Sequence[SortKey[T]], max_results: int, token: str | None
) -> tuple[list[T], str | None]:
    """Return one page of sorted items, and the token of the next page or None. The keys must identify an item."""
    ordered = sort_items(items, keys)
    begin = position_after(ordered, keys, token)
    page = ordered[begin : begin + max_results]
    return page, token_after(page[-1], keys) if begin + max_results < len(ordered) else None


def sort_items(items: Sequence[T], keys: Sequence[SortKey[T]]) -> list[T]:
    """Sort stably. In both directions NaN comes after all numbers, and None last."""
    ordered = list(items)
    for key, descending in reversed(keys):
        values = list(map(key, ordered))
        known = [at for at, value in enumerate(values) if value is not None and value == value]  # noqa: PLR0124 - NaN
        known.sort(key=values.__getitem__, reverse=descending)
        if len(known) < len(values):
            known += [at for at, value in enumerate(values) if value != value]  # noqa: PLR0124 - NaN
            known += [at for at, value in enumerate(values) if value is None]
        ordered = list(map(ordered.__getitem__, known))
    return ordered


def token_after(item: T, keys: Sequence[SortKey[T]]) -> str:
    """Return the token of the page that follows an item."""
    return encode_token([key(item) for key, _ in keys])


def position_after(ordered: Sequence[T], keys: Sequence[SortKey[T]], token: str | None) -> int:
    """Return the index at which a token's page starts in sorted items. Raises `MlflowError`."""
    if not token:
        return 0
    last = decode_token(token, len(keys))

    def is_after(item: T) -> bool:
        for (key, descending), bound in zip(keys, last, strict=True):
            value = key(item)
            if _rank(value) != _rank(bound):
                return _rank(value) > _rank(bound)
            if not _rank(value) and value != bound:
                if isinstance(value, str) != isinstance(bound, str):
                    raise invalid("Invalid page token: it belongs to a search with another order.")
                return bool(value < bound if descending else value > bound)
        return False

    return bisect_right(ordered, False, key=is_after)


def encode_token(values: Sequence[Any]) -> str:
    """Encode numbers, strings and None as a page token."""
    return base64.urlsafe_b64encode(msgspec.msgpack.encode(values)).decode()


def decode_token(token: str, length: int) -> list[Any]:
    """Decode a page token of ``length`` values. Raises `MlflowError`."""
    try:
        values = _values.decode(base64.urlsafe_b64decode(token))
    except (ValueError, msgspec.MsgspecError):
        values = []
    if len(values) != length:
        raise invalid(f"Invalid page token {token[:80]!r}: pass the token of the previous page of the same search.")
    return values


def _rank(value: Any) -> int:
    return 2 if value is None else int(isinstance(value, float) and math.isnan(value))
