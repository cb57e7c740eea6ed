"""Reads EDN with the library `edn_format`, element by element, so that each has its line."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import chain
from typing import Any, Final, NamedTuple

from replica.extras import extra

from .history import HistoryError

with extra("jepsen"):
    from edn_format import EDNDecodeError, Keyword, dumps, edn_lex, loads_all

__all__ = ["Keyword", "read_elements", "spell"]

_NESTING: Final = {"VECTOR_START": 1, "LIST_START": 1, "MAP_START": 1, "SET_START": 1}
_NESTING.update({"VECTOR_END": -1, "LIST_END": -1, "MAP_OR_SET_END": -1})
_PREFIXES: Final = {"DISCARD_TAG", "MAP_NAMESPACE_TAG", "CARET"}
_WRAPPERS: Final = {"VECTOR_START": "VECTOR_END", "LIST_START": "LIST_END"}
DEPTH_MAX: Final = 100


class _Token(NamedTuple):
    type: str
    start: int
    end: int


class _TokenError(Exception):
    """The text is not EDN at a position."""

    def __init__(self, position: int, reason: str) -> None:
        super().__init__(reason)
        self.position, self.reason = position, reason


def spell(value: Any) -> str:
    """Return a value as EDN."""
    return str(dumps(value))


def read_elements(text: str, *, unwrap: bool = False) -> Iterator[tuple[int, Any]]:
    """Yield each element with its first line. With ``unwrap``, those of a vector or list around all of them.

    Raises `HistoryError`.
    """
    line, counted = 1, 0

    def line_at(position: int) -> int:
        nonlocal line, counted
        line, counted = line + text.count("\n", counted, position), position
        return line

    # Tags name Clojure's classes, such as that of an operation. The element after one stands for itself.
    tokens: Iterator[_Token] = (each for each in _tokenize(text) if each.type != "TAG")
    try:
        for element in _split(_unwrapped(tokens) if unwrap else tokens):
            line_at(element[0].start)
            try:
                values = loads_all(" ".join(text[each.start : each.end] for each in element))
            except (EDNDecodeError, TypeError):
                raise HistoryError(line, "the element that begins on this line is incomplete or malformed") from None
            yield from ((line, value) for value in values)
    except _TokenError as error:
        raise HistoryError(line_at(error.position), f"this is not EDN: {error.reason:.80}") from None
    except EOFError:
        raise HistoryError(line_at(len(text.rstrip())), "the history is truncated: a bracket is not closed") from None


def _tokenize(text: str) -> Iterator[_Token]:
    """Yield each token, which extends to the next one. Raises `_TokenError`."""
    lexer, kind, start = edn_lex.lex(), "", 0
    lexer.input(text)
    try:
        for token in iter(lexer.token, None):
            if kind:
                yield _Token(kind, start, token.lexpos)
            kind, start = token.type, token.lexpos
    except (ValueError, ArithmeticError) as error:
        # Only the message has the position, and only for an illegal character.
        named = re.search(r" with lexpos (\d+)", str(error))
        raise _TokenError(int(named[1]) if named else start, str(error).partition(" with ")[0]) from None
    if kind:
        yield _Token(kind, start, len(text))


def _unwrapped(tokens: Iterator[_Token]) -> Iterator[_Token]:
    """Leave out the first and the last token if they are matching brackets. Raises `EOFError` without the last."""
    first = next(tokens, None)
    if first is None or first.type not in _WRAPPERS:
        yield from chain([first] if first else [], tokens)
        return
    depth = 1
    for token in tokens:
        depth += _NESTING.get(token.type, 0)
        if not depth and token.type == _WRAPPERS[first.type]:
            yield from tokens
            return
        yield token
    raise EOFError


def _split(tokens: Iterator[_Token]) -> Iterator[list[_Token]]:
    """Yield the tokens of each element, and last those of one that is incomplete."""
    element, depth = [], 0
    for token in tokens:
        element.append(token)
        depth += _NESTING.get(token.type, 0)
        if depth > DEPTH_MAX:
            raise _TokenError(token.start, f"brackets are nested more than {DEPTH_MAX} deep")
        if depth <= 0 and token.type not in _PREFIXES:
            yield element
            element, depth = [], 0
    if element:
        yield element
