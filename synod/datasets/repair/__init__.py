"""Repair of a table: applies labelled corrections and accepted suggestions, and publishes the next version.

The version's files are copied, and only the corrected cells are rewritten. The copy is then read and compared with the
original, and is published only if every other cell is the same. Needs the extras ``data`` and ``detection``.
"""

from replica.extras import extra

with extra("data"):
    from synod.datasets.repair.corrections import Correction
    from synod.datasets.repair.publishing import Repair, repair

__all__ = ["repair", "Repair", "Correction"]
