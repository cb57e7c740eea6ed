"""Mistakes in changing members, to be planted and found in every protocol that uses this package."""

from __future__ import annotations

from typing import Final

BUGS: Final = {
    "copied before it is frozen": "what is acknowledged while a copy is made is missing in the next epoch",
    "gathered from too few": "the next epoch begins without what only others hold",
}
"""The bugs by name, with what comes of them."""
