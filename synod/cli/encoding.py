"""Lossless encoding of binary keys and values for the command line, plain output and JSON.

- On the command line a key or a value is the argument's bytes.
- On a line of plain output, what is not printable is escaped as in Python (``\\n``, ``\\x00``, and ``\\\\`` for a
  backslash), so that a line is one item and nothing is lost.
- In JSON, bytes that are UTF-8 are a string and all others an object: ``{"base64": "/w=="}``. Both are understood where
  JSON is read.
"""

from __future__ import annotations

import base64
import codecs
import datetime as dt
import os
from collections.abc import Mapping
from typing import Any, Final

from replica.kv.auth.records import Token
from replica.kv.operations import KeyValue, WatchEvent

_escape_ascii: Final = codecs.getencoder("unicode_escape")


def from_argument(argument: str) -> bytes:
    """Return an argument's raw bytes, valid UTF-8 or not."""
    return os.fsencode(argument)


def escape_bytes(content: bytes) -> str:
    """Encode bytes unambiguously as one printable line."""
    text = content.decode("utf-8", "surrogateescape")
    if text.isprintable():
        return text.replace("\\", "\\\\")
    return _escape_ascii(text)[0].decode() if text.isascii() else text.translate(_ESCAPES)


class _Escapes(dict[int, str]):
    """A table for `str.translate` that computes each character's escape when it first occurs."""

    def __missing__(self, code: int) -> str:
        character = chr(code)
        if character.isascii():
            character = _escape_ascii(character)[0].decode()
        elif not character.isprintable():
            character = "".join(f"\\x{byte:02x}" for byte in character.encode("utf-8", "surrogateescape"))
        self[code] = character
        return character


_ESCAPES: Final = _Escapes()


def jsonable(content: bytes) -> str | dict[str, str]:
    """Encode bytes for JSON."""
    try:
        return content.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(content).decode("ascii")}


def item(key_value: KeyValue, *, keys_only: bool = False) -> dict[str, Any]:
    """Encode a key with its value and revisions for JSON."""
    facts: dict[str, Any] = {"key": jsonable(key_value.key)}
    if not keys_only:
        facts["value"] = jsonable(key_value.value)
    facts |= {
        "create_revision": key_value.create_revision,
        "mod_revision": key_value.mod_revision,
        "version": key_value.version,
    }
    if key_value.lease:
        facts["lease"] = key_value.lease
    return facts


def event(change: WatchEvent) -> dict[str, Any]:
    """Encode a watch event for JSON."""
    facts: dict[str, Any] = {"event": "delete" if change.deleted else "put"}
    facts |= {"key": jsonable(change.key)} if change.deleted else item(change.item)
    if change.previous is not None:
        facts["previous"] = item(change.previous)
    return facts


def result(answer: Any) -> dict[str, Any]:
    """Encode an operation's result for JSON."""
    from replica.kv import operations as kv

    facts: dict[str, Any] = {"revision": answer.revision}
    match answer:
        case kv.Written(previous=previous):
            if previous is not None:
                facts["previous"] = item(previous)
        case kv.Got(item=found):
            facts["item"] = item(found) if found is not None else None
        case kv.Ranged():
            facts |= {"items": [item(found) for found in answer.items], "count": answer.count, "more": answer.more}
        case kv.Deleted():
            facts["count"] = answer.count
            if answer.previous:
                facts["previous"] = [item(gone) for gone in answer.previous]
        case kv.Added():
            facts["value"] = answer.value
        case kv.Transacted():
            facts |= {"succeeded": answer.succeeded, "results": [result(one) for one in answer.results]}
        case _:
            pass
    return facts


def describe_token(token: Token, *, with_role: bool = False, roles: tuple[str, ...] = ()) -> dict[str, Any]:
    """Return a token's settings for display. The role of a user's token counts only ``with_role``."""
    facts: dict[str, Any] = {"name": token.name}
    if token.user:
        facts["user"] = token.user
    if with_role or not token.user:
        facts["role"] = token.role
    if roles:
        facts["explicit_roles"] = list(roles)
    if token.prefixes:
        facts["prefixes"] = list(map(escape_bytes, token.prefixes))
    if token.expires_at is not None:
        shown_at = min(max(0, token.expires_at), dt.datetime(dt.MAXYEAR, 12, 31, tzinfo=dt.UTC).timestamp())
        facts["expires"] = dt.datetime.fromtimestamp(shown_at, dt.UTC).isoformat(timespec="seconds")
        if token.expires_at <= dt.datetime.now(dt.UTC).timestamp():
            facts["state"] = "expired"
    return facts


def format_token(facts: Mapping[str, Any]) -> str:
    """Return a result of `describe_token` as a line. A user's token has no right that the user lacks."""
    settings = {field: value for field, value in facts.items() if field != "name"}
    if "user" in settings and "role" in settings:
        settings["role"] = f"at most {settings['role']}"
    return f"{facts['name']}: {'; '.join(f'{field} {value}' for field, value in settings.items())}"
