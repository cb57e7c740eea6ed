"""What client commands know about the directory of a cluster that `synod cluster` manages."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Final

LAYOUT_FILE: Final = "cluster.json"


def default_directory() -> Path:
    """Return the default cluster directory: ``$SYNOD_CLUSTER``, or ``data/cluster``."""
    return Path(os.environ.get("SYNOD_CLUSTER") or "data/cluster")


def is_in_service(directory: Path) -> bool:
    """Return True if a cluster was started there and not brought down, even if all its replicas have died."""
    try:
        layout = json.loads((directory / LAYOUT_FILE).read_bytes())
        # Earlier releases recorded only the process ids, which a crash leaves behind.
        return bool(layout.get("in_service")) or any(replica.get("process") for replica in layout["replicas"])
    except (FileNotFoundError, NotADirectoryError):
        return False
    except (OSError, ValueError, KeyError, TypeError, AttributeError):
        return True  # nothing shows that it was brought down
