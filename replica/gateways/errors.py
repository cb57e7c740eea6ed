"""The error with which a gateway's call asks to be run at another member."""

from __future__ import annotations

from replica.client.errors import Unavailable


class Interrupted(Unavailable):
    """This replica cannot serve the call, or no longer. The whole call is repeated at another member.

    So it must never leave a handler that has made a write which is not idempotent.
    """
