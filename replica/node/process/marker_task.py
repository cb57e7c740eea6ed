"""Creates a running replica's bootstrap marker in the background; see `replica.node.bootstrap_marker`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from replica.node.bootstrap_marker import create_after_start
from replica.node.config import NodeConfig
from replica.node.config_map_marker import ConfigMapMarker

_RETRY_DELAY_MIN_S: Final = 1.0
_RETRY_DELAY_MAX_S: Final = 30.0


async def create_in_background(config: NodeConfig, log_warning: Callable[..., object]) -> None:
    """Retry until the marker exists."""
    delay_s = _RETRY_DELAY_MIN_S
    while config.bootstrap_marker:
        try:
            await asyncio.to_thread(create_after_start, config)
            return
        except OSError as error:
            remedy = ConfigMapMarker.remedy
            log_warning("cannot create the bootstrap marker; retrying", problem=str(error), remedy=remedy)
        await asyncio.sleep(delay_s)
        delay_s = min(2 * delay_s, _RETRY_DELAY_MAX_S)
