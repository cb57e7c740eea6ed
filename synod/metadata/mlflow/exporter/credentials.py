"""Keeps a Synod credential from the server of an export.

A console's account page sets MLflow's variables to the user's Synod token, so that MLflow's client reaches the console.
That client would send the token to any other server too.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import urlsplit

from replica.access.passwords import environment_token, parse_password_token

SECRETS: Final = ("MLFLOW_TRACKING_TOKEN", "MLFLOW_TRACKING_PASSWORD")

_SYNOD_TOKEN: Final = re.compile(r"[0-9a-f]{64}")


def find_synod_secrets(environment: Mapping[str, str], url: str, token: str, consoles: Iterable[str]) -> list[str]:
    """Return those of MLflow's variables that hold a credential of this store, unless ``url`` is one of its consoles.

    ``token`` is the credential of the export's own connection.
    """
    origins = set(map(_origin, consoles))
    if _origin(url) in origins:
        return []
    known = {token, environment_token(), environment.get("SYNOD_PASSWORD", "")}
    known.update(login[1] for each in list(known) if (login := parse_password_token(each)))
    # An administrator may export with another token than the account page's, which then shows only by its form.
    # That page's address need not be a recorded one, so every server other than the target counts as a console.
    origin = _origin(environment.get("MLFLOW_TRACKING_URI", ""))
    is_for_console = origin.startswith(("http://", "https://")) and origin != _origin(url)
    return [
        name
        for name in SECRETS
        if (secret := environment.get(name))
        and (secret in known or (is_for_console and _SYNOD_TOKEN.fullmatch(secret)))
    ]


def _origin(url: str) -> str:
    try:
        parts = urlsplit(url.strip().lower())
    except ValueError:
        return url
    return f"{parts.scheme}://{parts.netloc}"
