"""The replicated settings, which a backup holds beside the keys."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeAlias

from . import quotas
from .auth.state import LEVEL_5_PREFIXES, LEVEL_6_PREFIXES, LOGIN_PREFIXES, OWN_TOKEN_PREFIX, USERINFO_PREFIX
from .features import BASE_LEVEL, LEVEL_3, LEVEL_4, LEVEL_5, LEVEL_6, LEVEL_7, LEVEL_10
from .layout import META
from .store import Reader

StateRecord: TypeAlias = tuple[str, bytes, bytes]
"""The table, key and value of a record that a restore copies unchanged."""

_REBUILT: Final = frozenset({b"state", b"beginning", b"feature_level", b"index", b"import"})
"""The records of ``meta`` that describe one cluster's history. All others are settings."""


def setting_records(reader: Reader) -> tuple[StateRecord, ...]:
    """Return the replicated settings of a totally ordered state: users, roles, tokens and quotas, but no logins."""
    records = reader.scan(META, b"", b"")
    return tuple(
        (META, key, value) for key, value in records if not (key in _REBUILT or key.startswith(LOGIN_PREFIXES))
    )


def settings_level(settings: Sequence[StateRecord]) -> int:
    """Return the feature level that a cluster needs to hold these `setting_records`."""
    for level, prefixes in (
        (LEVEL_10, (quotas.KEY,)),
        (LEVEL_7, (USERINFO_PREFIX,)),
        (LEVEL_6, LEVEL_6_PREFIXES),
        (LEVEL_5, LEVEL_5_PREFIXES),
        (LEVEL_4, (OWN_TOKEN_PREFIX,)),
    ):
        if any(key.startswith(prefixes) for _, key, _ in settings):
            return level
    return LEVEL_3 if settings else BASE_LEVEL
