"""The lease table: leases with a time to live (TTL), and the keys attached to them.

A lease is granted with a TTL, renewed by keep-alives, and ended by a revocation, which deletes its keys at one
revision. The state machine has no clock. The leader keeps the timers outside the replicated state, and on expiry
proposes a revocation that names the last renewal that it saw. Every grant and renewal takes the next number of one
counter, so a renewal decided first makes the revocation fail, and so does a new lease with the same ID.

A wrong clock therefore cannot make replicas diverge: a lease may end early or late, but at the same log position
everywhere. Clients that depend on it, such as lock holders, use fencing tokens.

A *key-bound* lease, which a put with a TTL makes, also ends with the write that takes its last key away. Only a key's
departure ends it, so it survives the time between its grant and its put.

Each key's record names its lease, and the table ``leased`` is the reverse index. It is updated as keys change, while
the leases themselves are kept in memory and written at each commit, like sessions.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

import msgspec

from .claims import Claims
from .layout import LEASED, LEASES, REVISION_BYTES, decode_record, pack_revision
from .operations import LEASES_MAX
from .store import Store


class Lease(msgspec.Struct, array_like=True):
    """A lease. ``renewal`` is the number of its grant or last keep-alive, and ``keys`` counts its keys."""

    ttl_ms: int
    renewal: int
    keys: int = 0
    key_bound: bool = False
    grant: int = 0
    """The ``renewal`` of its grant, which tells it from other leases with its ID. 0 below feature level 8."""

    def to_record(self) -> tuple[int, ...]:
        """Return the stored fields. Unused ones are left out, so that digests agree with earlier releases."""
        record = (self.ttl_ms, self.renewal, self.keys)
        if self.grant:
            return (*record, self.key_bound, self.grant)
        return (*record, True) if self.key_bound else record


class _Counters(msgspec.Struct, array_like=True):
    """The last generated lease ID and the last renewal number."""

    lease: int = 0
    renewal: int = 0


_encode = msgspec.msgpack.Encoder().encode
_lease = msgspec.msgpack.Decoder(Lease)
_counters = msgspec.msgpack.Decoder(_Counters)

_COUNTERS_KEY: Final = pack_revision(0)  # leases count from 1


class Leases:
    """The table of leases, held in memory and written to the store at each commit."""

    def __init__(self, store: Store, *, leases_max: int = LEASES_MAX) -> None:
        self._store = store
        self.claims = Claims(store)
        self.maximum = leases_max
        """Leases that may exist at once."""
        self.reload()

    def reload(self) -> None:
        """Drop the in-memory state and read the store. Raises `CorruptState`."""
        self._counters = _Counters()
        self._changed = False
        self._leases: dict[int, Lease] = {}
        self._dirty: dict[int, None] = {}
        self.vacated: set[int] = set()
        """The key-bound leases that a key has left during the current write."""
        self.touched: dict[int, None] = {}
        """Live leases granted or renewed since the expiry timers last cleared this. Not replicated."""
        for key, data in self._store.scan(LEASES, b"", b""):
            if key == _COUNTERS_KEY:
                self._counters = decode_record(_counters, LEASES, key, data)
            else:
                lease = int.from_bytes(key, "big")
                self._leases[lease] = decode_record(_lease, LEASES, key, data)
                self.touched[lease] = None

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, lease: int) -> bool:
        return lease in self._leases

    @property
    def used(self) -> bool:
        """Whether a lease was ever granted."""
        return self._counters.renewal > 0

    @property
    def renewals(self) -> int:
        """The number of the last grant or renewal."""
        return self._counters.renewal

    def renewed_after(self, renewal: int) -> list[int]:
        """Return the IDs of the leases that were granted or renewed after ``renewal``, in no particular order."""
        return [lease for lease, known in self._leases.items() if known.renewal > renewal]

    def get(self, lease: int) -> Lease | None:
        """Return the lease, or None."""
        return self._leases.get(lease)

    def require(self, lease: int) -> Lease:
        """Return a lease that must exist."""
        return self._leases[lease]

    def ids(self) -> list[int]:
        """Return the IDs of all leases, in no particular order."""
        return list(self._leases)

    def ids_after(self, after: int, limit: int) -> list[int]:
        """Return up to ``limit`` IDs greater than ``after``, ascending."""
        return sorted(filter(after.__lt__, self._leases))[:limit]

    def grant(self, ttl_ms: int, lease: int, *, key_bound: bool = False, record_grant: bool = False) -> int:
        """Create a lease with the unused ID ``lease``, or for 0 with the next unused one. Return the ID."""
        counters = self._counters
        if not lease:
            counters.lease += 1
            while counters.lease in self._leases:
                counters.lease += 1
            lease = counters.lease
        renewal = self._next_renewal()
        self._leases[lease] = Lease(ttl_ms, renewal, key_bound=key_bound, grant=renewal if record_grant else 0)
        self._mark_renewed(lease)
        return lease

    def skip_ids(self, lease: int) -> None:
        """Generate only IDs greater than ``lease`` from now on."""
        self._counters.lease = max(self._counters.lease, lease)
        self._changed = True

    def renew(self, lease: int) -> Lease:
        """Renew a lease, which must exist."""
        known = self._leases[lease]
        known.renewal = self._next_renewal()
        self._mark_renewed(lease)
        return known

    def remove(self, lease: int) -> None:
        """Remove an existing lease that has no keys left."""
        removed = self._leases.pop(lease)
        assert not removed.keys
        self._dirty[lease] = None
        self.touched.pop(lease, None)

    def _next_renewal(self) -> int:
        self._counters.renewal += 1
        return self._counters.renewal

    def _mark_renewed(self, lease: int) -> None:
        self._dirty[lease] = None
        self.touched[lease] = None

    # ----------------------------------------------------------------------------------------------------------- keys

    def move(self, key: bytes, before: int, after: int) -> None:
        """Move ``key`` from the lease ``before`` to the lease ``after``; 0 means none."""
        if before:
            self._leases[before].keys -= 1
            self._dirty[before] = None
            self._store.delete(LEASED, pack_revision(before) + key)
            if self._leases[before].key_bound:
                self.vacated.add(before)
        if after:
            self._leases[after].keys += 1
            self._dirty[after] = None
            self._store.put(LEASED, pack_revision(after) + key, b"")

    def end_vacated(self) -> None:
        """Remove the `vacated` leases that are empty. Call it after a whole write, which may attach another key."""
        for lease in self.vacated:
            if not self._leases[lease].keys:
                self.remove(lease)
        self.vacated.clear()

    def holds(self, lease: int, key: bytes) -> bool:
        """Return True if the key is attached to the lease."""
        return self._store.get(LEASED, pack_revision(lease) + key) is not None

    def keys_of(self, lease: int, first: bytes = b"", limit: int | None = None) -> list[bytes]:
        """Return up to ``limit`` of a lease's keys from ``first`` on, in order."""
        if not self._leases[lease].keys:
            return []
        rows = self._store.scan(LEASED, pack_revision(lease) + first, pack_revision(lease + 1))
        return [row[REVISION_BYTES:] for row, _ in islice(rows, limit)]

    # --------------------------------------------------------------------------------------------------------- saving

    def save(self) -> None:
        """Write what has changed since the last call to the store."""
        if not (self._dirty or self._changed):
            return
        records = []
        for lease in sorted(self._dirty):
            key = pack_revision(lease)
            found = self._leases.get(lease)
            if found is None:
                self._store.delete(LEASES, key)
            else:
                records.append((key, _encode(found.to_record())))
        records.append((_COUNTERS_KEY, _encode(self._counters)))
        self._store.put_many(LEASES, records)
        self._dirty.clear()
        self._changed = False

    def canonical(self) -> bytes:
        """Encode all leases. The bytes are equal on all replicas at the same position."""
        return _encode([self._counters, [(lease, known.to_record()) for lease, known in sorted(self._leases.items())]])
