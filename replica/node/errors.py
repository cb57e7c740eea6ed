"""Fatal errors of a replica, and the process exit status of each.

Each ends the process with one line on standard error, and none is retried in-process. The exit status tells a
supervisor whether a restart can help.
"""

from __future__ import annotations

from typing import Final

EXIT_FAILED: Final = 1
EXIT_BAD_CONFIGURATION: Final = 2
EXIT_CANNOT_LISTEN: Final = 3
EXIT_NOT_A_MEMBER: Final = 4
EXIT_IDENTITY: Final = 5
EXIT_DAMAGED: Final = 6


class NodeFailure(Exception):
    """The replica cannot continue. ``str()`` is one line with the cause and the remedy."""

    exit_status: int = EXIT_FAILED


class BadDataDirectory(NodeFailure):
    """The data directory does not match the configuration, or was never formatted."""

    exit_status = EXIT_BAD_CONFIGURATION


class BadSecurity(NodeFailure):
    """A configured certificate, key or token file is unusable, or a listener lacks TLS without permission."""

    exit_status = EXIT_BAD_CONFIGURATION


class CannotListen(NodeFailure):
    """A listen address is in use or does not exist on this host."""

    exit_status = EXIT_CANNOT_LISTEN


class NotAMember(NodeFailure):
    """This replica was removed from the cluster. Restarting it will not help."""

    exit_status = EXIT_NOT_A_MEMBER


class WrongIdentity(NodeFailure):
    """The peers know this id with another disk or a newer copy of it, or belong to another cluster."""

    exit_status = EXIT_IDENTITY


class DataDamaged(NodeFailure):
    """A record that the replica's promises depend on is unreadable, or a sync failed. It must stop voting."""

    exit_status = EXIT_DAMAGED
