"""The error with which a gateway's call asks to be run at another member."""

from __future__ import annotations

from replica.client.errors import Unavailable


class Interrupted(Unavailable):
    """This replica cannot serve the call, or no longer. The whole call is repeated at another member.

    Every wait for this replica's state may raise it (`replica.gateways.interruptions`). So a handler that waits after
    a write must either suppress it, or raise `replica.gateways.etcd.positions.InterruptedAt` in its place.
    """
