"""The names by which MLflow's Python client requests listed files.

It percent-decodes every name in a listing until nothing changes, so no escaping can protect a ``%``. It refuses the
whole listing if a result has a ``#``. The proxy therefore accepts decoded names, and lists a substitute for a name
that decoding would make invalid or ambiguous.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from urllib.parse import unquote, urlparse


def decode_name(name: str) -> str:
    """Return a name as the client decodes it. Parsing it as a URL drops tabs, line breaks and leading spaces."""
    previous = None
    while name != previous:
        previous, name = name, unquote(name)
        with suppress(ValueError):
            name = name if "#" in name else urlparse(name).geturl()
    return name


def listed_names(names: Sequence[str]) -> dict[str, str]:
    """Map the names in a directory to those to list, which decode to distinct and valid names."""
    taken, listed = set(names), {}
    for name in names:
        decoded, listed[name] = decode_name(name), name
        if decoded == name and "#" not in name:
            continue
        if decoded in taken or re.search(r"[#/\\?:]|^\.*$", decoded) or "%" + "25" * 7 in name:
            decoded = re.sub(r"[%#?:;\x00-\x20]", "+", name)
            while decoded in taken:
                decoded = f"+{decoded}"
            listed[name] = decoded
        taken.add(decoded)
    return listed
