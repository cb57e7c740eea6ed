"""The local directories that tracking uses, and the environment variables that configure them."""

from __future__ import annotations

import logging
import os
from pathlib import Path
from typing import Final

from replica.system.platforms import home

LOCAL_ANSWER_TIMEOUT_S: Final = 30.0
"""How long a run waits for a response of the local store, which competes with the trainings for the CPUs."""

logger: Final = logging.getLogger("synod.tracking")
"""Warnings are logged, not raised as `warnings`: a filter that turns those into errors would end the training."""


def spool_root() -> Path:
    """``SYNOD_SPOOL``, by default ``spool`` in the home directory."""
    return Path(os.path.abspath(os.path.expanduser(os.environ.get("SYNOD_SPOOL") or home() / "spool")))
