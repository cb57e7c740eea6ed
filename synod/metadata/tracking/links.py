"""The address of a run's page in the console, and the line that shows it when the run starts."""

from __future__ import annotations

import asyncio
import os
import sys
from contextlib import suppress
from typing import Final

from replica.access.teams import team_of_prefix
from replica.client.errors import SynodError
from replica.text.output import html_text, printable
from synod.metadata.backend import Backend
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.storage.artifact_root import CONSOLE_VARIABLE
from synod.metadata.tracking.processes.uncaught import ipython_shell

DEFAULT_CONSOLE: Final = "http://127.0.0.1:8400"
"""Where ``synod console`` listens by default."""

LOOKUP_TIMEOUT_S: Final = 2.0


async def find_console(backend: Backend, header: Header) -> str:
    """Return the console that the environment or the store names; empty if neither does, or the store is silent."""
    if named := os.environ.get(CONSOLE_VARIABLE, "").partition(",")[0].strip():
        return named
    if header.id:
        with suppress(SynodError, TimeoutError):
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                if (record := await backend.db.artifact_root.recorded(refresh=False)) and record.consoles:
                    return record.consoles[0]
    return ""


def run_url(console: str, header: Header) -> str:
    """Return the URL of a run's page. Without an id, it is one that works once the run has reached the store."""
    team = team_of_prefix(header.prefix)
    base = (console or DEFAULT_CONSOLE).rstrip("/") + (f"/t/{team}" if team else "")
    return f"{base}/runs/{header.ref}" if isinstance(header.ref, int) else f"{base}/mlflow-link?run={header.ref}"


def html_link(url: str) -> str:
    """Return a link for a notebook."""
    return f'<a href="{html_text(url)}" target="_blank" rel="noopener">{html_text(url)}</a>'


def announce(name: str | None, console: str, header: Header) -> None:
    """Show a run's link in a notebook or on a terminal. A job's log file gets nothing."""
    label, url = f"Synod run {printable(name)}" if name else "Synod run", run_url(console, header)
    hint = "" if console else " (start `synod console` to open it)"
    with suppress(OSError, ValueError, AttributeError):  # standard error may be closed, or None
        if hasattr(ipython_shell(), "kernel"):
            link = html_link(url)
            bundle = {"text/plain": f"{label}: {url}{hint}", "text/html": f"{html_text(label)}: {link}{hint}"}
            sys.modules["IPython.display"].display(bundle, raw=True)
        elif sys.stderr.isatty():
            sys.stderr.write(f"{label}: {printable(url)}{hint}\n")
