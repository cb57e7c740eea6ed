"""Per-message CPU and network costs: the constants of the SIGMOD 2019 study's model.

``t_in_ms`` and ``t_out_ms`` are the CPU time to receive and to send a message, regardless of its content. A broadcast
is serialised once, so it counts as one outgoing message. ``wire_ms`` is the transmission time of ``message_bytes`` at
``bandwidth_mbps``.

The paper gives neither t_in nor t_out. The values in the authors' code (0.025 and 0.001 ms, 100-byte messages, 110 for
EPaxos, 980 Mb/s) give 4 140 operations per second for nine Paxos replicas. The paper's LAN figures show about 9 000,
which needs a t_in of about 0.0105 ms. Both sets are defined here, and reproductions of the study show both.
"""

from __future__ import annotations

from typing import Final

import msgspec

from .errors import not_negative, positive


class MessageCosts(msgspec.Struct, frozen=True, kw_only=True):
    """CPU milliseconds per message, and the link parameters."""

    name: str
    t_in_ms: float
    t_out_ms: float
    message_bytes: int = 100
    bandwidth_mbps: float = 980.0
    penalty: float = 1.0
    """Factor on both times for protocols that compute dependencies (2 in the authors' code)."""

    def __post_init__(self) -> None:
        not_negative("t_in_ms", self.t_in_ms)
        not_negative("t_out_ms", self.t_out_ms)
        positive("message_bytes", self.message_bytes)
        positive("bandwidth_mbps", self.bandwidth_mbps)
        positive("penalty", self.penalty)

    @property
    def wire_ms(self) -> float:
        """The transmission time of one message: s_m / b."""
        return self.message_bytes * 8 / (self.bandwidth_mbps * 1e3)


STUDY_CODE: Final = MessageCosts(name="the study's code", t_in_ms=0.025, t_out_ms=0.001)
"""The defaults in the authors' code."""

STUDY_CODE_EPAXOS: Final = MessageCosts(
    name="the study's code, EPaxos", t_in_ms=0.025, t_out_ms=0.001, message_bytes=110
)
"""The same for EPaxos, whose messages carry dependencies, without the penalty."""

STUDY_FIGURES: Final = MessageCosts(name="fitted to the study's figures", t_in_ms=0.0105, t_out_ms=0.001)
"""The values that reproduce the paper's LAN figures, including the transmission time."""
