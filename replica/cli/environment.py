"""Variables of the environment that begin as those of this program and are none: misspelt ones have no effect.

Kubernetes tells every container of the services around it, in variables that bear their names; those of a service that
is called ``synod`` look like ours and are let pass.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable
from typing import Final

PREFIX: Final = "SYNOD_"

OWN: Final = frozenset(
    {
        "SYNOD_ARTIFACTS",
        "SYNOD_CLUSTER",
        "SYNOD_DATA_CACHE",
        "SYNOD_DATA_FOLDER",
        "SYNOD_DEBUG",
        "SYNOD_ENDPOINTS",
        "SYNOD_HOME",
        "SYNOD_LOCAL_IDLE_S",
        "SYNOD_LOCK_KEY",
        "SYNOD_LOCK_TOKEN",
        "SYNOD_OFFLINE",
        "SYNOD_SPOOL",
        "SYNOD_TLS_AUTHORITY",
        "SYNOD_TLS_CERTIFICATE",
        "SYNOD_TLS_KEY",
        "SYNOD_TOKEN",
    }
)
"""Variables that the commands read or set, beside the fields of a node's configuration."""

_OF_A_SERVICE: Final = re.compile(
    r"SYNOD_(?:\w+_)?(?:SERVICE_HOST|SERVICE_PORT(?:_\w+)?|PORT(?:_\d+_(?:TCP|UDP|SCTP)(?:_(?:PROTO|PORT|ADDR))?)?)"
)


def strange_variables(names: Iterable[str]) -> list[str]:
    """A line about each name that nothing here reads, with the nearest that something does."""
    strange = sorted(
        name for name in names if name.startswith(PREFIX) and name not in OWN and not _OF_A_SERVICE.fullmatch(name)
    )
    if not strange:
        return []
    from replica.node.config import variables  # only now: it is not needed for most commands

    known = OWN | set(variables())
    lines = []
    for name in strange:
        if name not in known:
            longer = sorted(each for each in known if each.startswith(name))
            nearest = longer or difflib.get_close_matches(name, known, 1)
            lines.append(f"{name} has no effect: there is no such setting" + (f"; {nearest[0]}?" if nearest else ""))
    return lines
