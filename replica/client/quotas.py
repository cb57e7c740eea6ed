"""Sets and lists quotas, and measures the usage by prefix. `AsyncStore` has the public methods."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable
from typing import Any, Final, Protocol

import msgspec

from replica.client.auth import AsyncAuth
from replica.client.errors import (
    Conflict,
    InvalidArgument,
    MaybeCommitted,
    NotCommitted,
    PermissionDenied,
    if_supported,
)
from replica.kv.auth.records import KeyRanges
from replica.kv.operations import (
    QUOTA_PREFIX_BYTES_MAX,
    ListQuotas,
    MeasureUsage,
    Quota,
    QuotasListed,
    ReadOperation,
    RemoveQuota,
    SetQuota,
    UsageMeasured,
    prefix_end,
)

POLL_S: Final = 0.25
"""How often `set_quota` asks whether the existing keys have been counted."""


class QuotaStore(Protocol):
    """What these functions need of an `AsyncStore`."""

    @property
    def auth(self) -> AsyncAuth: ...

    def read(self, operation: ReadOperation, /) -> Awaitable[Any]: ...

    def execute(self, operation: Any, /) -> Awaitable[Any]: ...


class PrefixUsage(msgspec.Struct, frozen=True):
    """What the keys under a prefix take, including those under longer prefixes."""

    prefix: bytes
    keys: int
    live_bytes: int
    """The keys and their current values."""
    history_bytes: int
    """The keys and values of the old versions and deletions that the replica still stores."""
    quota: Quota | None = None
    """The quota of exactly this prefix."""
    is_partial: bool = False
    """The caller may read only some keys under the prefix, and the figures are those of these keys."""


async def set_quota(store: QuotaStore, prefix: bytes, limit_bytes: int) -> Quota:
    """See `AsyncStore.set_quota`."""
    listed: QuotasListed = await if_supported(store.execute(SetQuota(_checked(prefix), limit_bytes)), "quotas")
    quota: Quota | None = listed.quotas[0]
    while quota is not None and quota.is_counting:
        await asyncio.sleep(POLL_S)
        try:
            found = await _list(store, [(prefix, prefix_end(prefix))])
        except NotCommitted as error:
            problem = f"the quota is recorded, but may not be in force yet: {error.reason}"
            raise MaybeCommitted(problem) from error
        quota = next((each for each in found if each.prefix == prefix), None)
    if quota is None:
        raise Conflict("another client removed the quota before it came into force")
    return quota


async def remove_quota(store: QuotaStore, prefix: bytes) -> bool:
    """See `AsyncStore.remove_quota`."""
    listed: QuotasListed = await if_supported(store.execute(RemoveQuota(_checked(prefix))), "quotas")
    return bool(listed.quotas)


def _checked(prefix: bytes) -> bytes:
    if len(prefix) > QUOTA_PREFIX_BYTES_MAX:
        raise InvalidArgument(f"a quota's prefix has at most {QUOTA_PREFIX_BYTES_MAX} bytes, not {len(prefix)}")
    return prefix


async def list_quotas(store: QuotaStore) -> list[Quota]:
    """See `AsyncStore.quotas`."""
    return await _list(store, (await _readable_keys(store)).intervals)


async def _list(store: QuotaStore, intervals: list[tuple[bytes, bytes]]) -> list[Quota]:
    quotas: list[Quota] = []
    for first, last in intervals:
        listed = await if_supported(store.read(ListQuotas(first, last)), "quotas")
        assert isinstance(listed, QuotasListed)
        quotas += listed.quotas
    return quotas


async def _readable_keys(store: QuotaStore) -> KeyRanges:
    from replica.kv.auth.rights import with_protected_keys
    from replica.kv.features import LEVEL_5

    identity = await store.auth.whoami()
    return (with_protected_keys(identity.rights) if identity.feature_level >= LEVEL_5 else identity.rights).readable


async def measure_usage(store: QuotaStore, prefix: bytes, depth: int) -> list[PrefixUsage]:
    """See `AsyncStore.usage`."""
    readable = await _readable_keys(store)
    if not (intervals := _intervals_under(prefix, readable)):
        raise PermissionDenied(f"this client may read no key under {repr(prefix).removeprefix('b')}")
    totals = await _measure(store, intervals, prefix, depth)
    quotas = {quota.prefix: quota for quota in await _list(store, intervals)}
    for other in quotas.keys() - totals.keys():  # deeper than the others, empty, or not ending with a slash
        totals |= await _measure(store, _intervals_under(other, readable), other, 0)
    return [
        PrefixUsage(each, keys, live, history, quotas.get(each), not readable.covers(each, prefix_end(each)))
        for each, (keys, live, history) in sorted(totals.items())
    ]


def _intervals_under(prefix: bytes, readable: KeyRanges) -> list[tuple[bytes, bytes]]:
    return readable.intersection(KeyRanges.union([(prefix, prefix_end(prefix))])).intervals


async def _measure(
    store: QuotaStore, intervals: list[tuple[bytes, bytes]], prefix: bytes, depth: int
) -> dict[bytes, list[int]]:
    """Return the keys, live bytes and bytes of history under ``prefix``, and under each longer one up to ``depth``."""
    totals: defaultdict[bytes, list[int]] = defaultdict(lambda: [0, 0, 0], {prefix: [0, 0, 0]})
    for first, last in intervals:
        resume: bytes | None = b""
        while resume is not None:
            page = await if_supported(
                store.read(MeasureUsage(first, last, len(prefix), depth, resume)), "the usage by prefix"
            )
            assert isinstance(page, UsageMeasured)
            for group, *figures in page.rows:
                ends = [index + 1 for index in range(len(prefix), len(group)) if group[index] == ord("/")]
                for end in (len(prefix), *ends):
                    totals[group[:end]] = [sum(pair) for pair in zip(totals[group[:end]], figures, strict=True)]
            resume = page.resume or None
    return dict(totals)
