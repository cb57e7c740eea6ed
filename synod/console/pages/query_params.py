"""Validation of URL query parameters. An invalid value raises HTTP 400 with the parameter's name."""

from __future__ import annotations

from starlette.exceptions import HTTPException
from starlette.requests import Request


def integer_param(request: Request, name: str, default: int, *, least: int = 0, most: int = 1 << 62) -> int:
    """Parse an integer within bounds."""
    text = request.query_params.get(name, "")
    if not text:
        return default
    if not (text.isascii() and text.isdecimal() and len(text) < 20 and least <= int(text) <= most):
        raise HTTPException(400, f"{name} must be an integer from {least} to {most}, not {text[:40]!r}")
    return int(text)


def choice_param(request: Request, name: str, choices: tuple[str, ...]) -> str:
    """Parse one of ``choices``; the first is the default."""
    text = request.query_params.get(name, "") or choices[0]
    if text not in choices:
        raise HTTPException(400, f"{name} must be one of {', '.join(choices)}, not {text[:40]!r}")
    return text


def id_list_param(request: Request, name: str, most: int) -> list[int]:
    """Parse ids that are repeated or separated by commas."""
    return parse_ids(name, request.query_params.getlist(name), most)


def parse_ids(name: str, values: list[str], most: int) -> list[int]:
    """Like `id_list_param`, for the values of a parameter or a form field."""
    texts = [part.strip() for each in values for part in each.split(",") if part.strip()]
    if not all(text.isascii() and text.isdecimal() and 0 < len(text) < 20 for text in texts):
        raise HTTPException(400, f"{name} must be run ids, separated by commas")
    found = list(dict.fromkeys(int(text) for text in texts))
    if len(found) > most:
        raise HTTPException(400, f"{name} takes at most {most} runs, not {len(found)}")
    return found
