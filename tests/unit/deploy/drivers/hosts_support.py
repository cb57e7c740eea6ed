"""The helpers that `test_hosts` shares with other tests."""

from __future__ import annotations

from pathlib import Path

import tomli_w


def write_hosts(directory: Path, *changes: dict) -> Path:
    """Write a hosts file with one host for each table of changes."""
    entries = [{"docker": f"ssh://h{n}", "address": f"10.0.0.{n}", **each} for n, each in enumerate(changes, 1)]
    (directory / "hosts.toml").write_text(tomli_w.dumps({"hosts": entries}))
    return directory / "hosts.toml"
