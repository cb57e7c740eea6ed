"""Messages: those of the logs."""

from __future__ import annotations

from typing import Final

from replica.consensus.composition.merged_logs import Within

MESSAGES: Final = (Within,)
