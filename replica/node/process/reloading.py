"""A running replica reads its configuration again (SIGHUP), and takes over what can change without a restart.

That is how much it logs, when it takes snapshots, compacts and looks for damage, and where the other members are
reached. Certificates and tokens are read again by themselves when their files change. Everything else holds until the
next start, and the log names what differs. A file that cannot be used changes nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

import msgspec

from replica.consensus.interface import ConfigurationError
from replica.node.cluster.host import Linked
from replica.node.config import NodeConfig, SecurityConfig
from replica.node.telemetry.logs import Logger, configure_standard_logging, make_logger

__all__ = ["RELOADED", "reload", "warn_of_readable_secrets"]

RELOADED: Final = ("log", "snapshot", "compaction", "integrity", "members")
"""The fields that a running replica takes over."""

STARTS: Final = frozenset({"bootstrap", "join"})
"""Fields that only mean something at a start."""

OTHERS_MAY_READ: Final = 0o077


def reload(replica: Linked, read: Callable[[], NodeConfig]) -> None:
    """Take over what ``read`` gives, as far as it goes."""
    try:
        wanted = read()
    except ConfigurationError as error:
        replica.log.error("configuration not read again: everything stays as it was", problem=str(error))
        return
    before = replica.config
    changed = [field.name for field in msgspec.structs.fields(NodeConfig) if _differs(before, wanted, field.name)]
    taken = [name for name in changed if name in RELOADED]
    replica.config = msgspec.structs.replace(before, **{name: getattr(wanted, name) for name in taken})
    if "log" in taken:
        configure_standard_logging(wanted.log)
        replica.log = make_logger(wanted.log, cluster=before.cluster, replica=before.replica)
    if "compaction" in taken and replica.begun:
        replica.follow_compaction()
    if "members" in taken and replica.begun:
        replica.connect()
    later = [name for name in changed if name not in RELOADED and name not in STARTS]
    replica.log.info("configuration read again", changed=taken, at_the_next_start=later)
    warn_of_readable_secrets(replica.config.security, replica.log)


def _differs(before: NodeConfig, wanted: NodeConfig, name: str) -> bool:
    return bool(getattr(before, name) != getattr(wanted, name))


def warn_of_readable_secrets(security: SecurityConfig, log: Logger) -> None:
    """Say which files with keys or tokens others on this machine may read."""
    for path in _secrets(security):
        try:
            mode = path.stat().st_mode
        except OSError:
            continue  # whoever needs it complains
        if mode & OTHERS_MAY_READ:
            log.warning(
                "others on this machine may read a secret",
                file=str(path),
                mode=f"{mode & 0o777:04o}",
                remedy="chmod 600",
            )


def _secrets(security: SecurityConfig) -> Iterable[Path]:
    names = (security.peer.key, security.client.key, security.tokens)
    return map(Path, dict.fromkeys(filter(None, names)))
