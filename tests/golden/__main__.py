"""``python -m tests.golden add``: append new encodings to the golden file, leaving existing ones unchanged."""

from __future__ import annotations

import sys

from tests.golden.examples import everything
from tests.golden.file import load, save


def main(arguments: list[str]) -> int:
    """Add the new encodings and list them."""
    if arguments != ["add"]:
        sys.stderr.write("usage: python -m tests.golden add\n")
        return 2
    known = load()
    added = []
    for golden in everything():
        versions = known.setdefault(golden.name, [])
        for old in versions:
            golden.read(bytes.fromhex(old))  # fail if an existing encoding is unreadable
        if golden.data.hex() not in versions:
            versions.append(golden.data.hex())
            added.append(golden.name)
    save(known)
    sys.stdout.write(f"{len(known)} kinds, {len(added)} added\n" + "".join(f"  {name}\n" for name in added))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
