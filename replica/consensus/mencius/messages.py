"""Messages: those of the logs."""

from __future__ import annotations

from typing import Final

from replica.consensus.composition.merged_logs import LogMessage

MESSAGES: Final = (LogMessage,)
