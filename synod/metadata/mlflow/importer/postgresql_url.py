"""SQLAlchemy's URLs of PostgreSQL databases, parsed so that no message shows a password."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import parse_qsl, unquote

from synod.metadata.transfer.files import TransferFileError

SCHEME: Final = re.compile(r"postgres(?:ql)?(?:\+\w+)?://", re.IGNORECASE)

INVALID_URL: Final = (
    "the URL is not postgresql://USER:PASSWORD@HOST:PORT/DATABASE?OPTION=VALUE with libpq's options. "
    "Percent-encode special characters in the password, or put it in PGPASSWORD"
)

_ADDRESS: Final = re.compile(r"(?:\[([\w:.%]+)\]|([\w.%-]*))(?::([0-9]{1,5}))?(?:/([^?]*))?")


@dataclass(frozen=True, slots=True)
class PostgresqlUrl:
    """The connection parameters of a database. Its text has no credentials."""

    parameters: dict[str, str] = field(repr=False)

    def __str__(self) -> str:
        host, port, name = (self.parameters.get(each, "") for each in ("host", "port", "dbname"))
        return f"postgresql://{host}{':' if port else ''}{port}/{name}"

    def redact(self, message: str) -> str:
        """Mask the passwords in a driver's message."""
        for name, value in self.parameters.items():
            if "password" in name or "secret" in name:
                message = message.replace(value, "***")
        return message


def parse_url(url: str) -> PostgresqlUrl:
    """Parse a URL that names any driver. Raises `TransferFileError`."""
    # SQLAlchemy accepts a bare "/", "#" or "?" in a password, where `urlsplit` would take a part of it for the host.
    address, *query = re.split(r"\?(?=\w+=)", url.partition("://")[2], maxsplit=1)
    credentials, _, address = address.rpartition("@")
    if (match := _ADDRESS.fullmatch(address)) is None:
        raise TransferFileError(INVALID_URL)
    user, _, password = credentials.partition(":")
    parts = {"user": user, "password": password, "host": match[1] or match[2], "port": match[3], "dbname": match[4]}
    return PostgresqlUrl(
        {name: unquote(text) for name, text in parts.items() if text} | dict(parse_qsl("".join(query)))
    )
