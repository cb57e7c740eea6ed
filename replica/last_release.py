"""The last release, which is the only one besides this one that a cluster works with.

Replicas, clients and load generators of older releases are refused when they connect, so no other code needs a branch
for them. What they have stored still opens.
"""

from __future__ import annotations

import re
from typing import Final

LAST_RELEASE: Final = "0.11.0"

LAST_RELEASE_LEVEL: Final = 9
"""Its highest feature level. No older release supports that one, which is how a peer's handshake tells them apart."""

_PYTHON_CLIENT: Final = re.compile(r"synod-python/([0-9]{1,4}\.[0-9]{1,4})\.")


def release_number(version: str) -> tuple[int, ...]:
    """Return the major and the minor number of a version such as ``0.11.0.dev0``."""
    return tuple(map(int, version.split(".")[:2]))


def describe_outdated_client(client: str) -> str:
    """Return why the client that names itself so in its handshake is refused; empty if it is not.

    Every release of the Python library states its version. Other clients follow the current gRPC contract.
    """
    match = _PYTHON_CLIENT.match(client)
    if match is None or release_number(match[1]) >= release_number(LAST_RELEASE):
        return ""
    return (
        f"this client is of release {match[1]}, and the replica serves only clients of {LAST_RELEASE} or later: "
        "upgrade Synod where the client runs"
    )


def describe_outdated_replica(replica: int, release_level: int) -> str:
    """Return why a peer whose release supports at most ``release_level`` is refused; empty if it is not."""
    if release_level >= LAST_RELEASE_LEVEL:
        return ""
    return (
        f"replica {replica} runs a release before {LAST_RELEASE}, and another member runs one after it: "
        f"upgrade every replica to {LAST_RELEASE} first, or stop them all and upgrade them together"
    )
