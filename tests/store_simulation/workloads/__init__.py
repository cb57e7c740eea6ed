"""Client programs. Each checks some promises of docs/guarantees.md."""

from .access import Revocations, ThrottledHolder
from .comparisons import Comparisons
from .elections import Elections, EtcdElections
from .etcd import EtcdKeys, EtcdLeases, EtcdWatches, ReadAfterWrite
from .etcd_locks import AbandonedWaits, EtcdLocks
from .keys import Batches, Counter, LargeValues, Registers, Transfers
from .leases import ChosenLeases, Leases, Locks
from .metadata import Promotions, Trainings
from .quotas import Quotas
from .watches import Watches

_NATIVE = (Registers, Counter, Batches, LargeValues, Transfers, Watches, Leases, ChosenLeases, Locks, Elections)
_ETCD = (EtcdKeys, EtcdWatches, EtcdLeases, EtcdLocks, AbandonedWaits, EtcdElections)
_BOTH = (ReadAfterWrite, Comparisons, Revocations, ThrottledHolder)

WORKLOADS = {cls.__name__: cls for cls in (*_NATIVE, *_ETCD, *_BOTH, Trainings, Promotions)}
"""A seed draws a few of these."""

ALL_WORKLOADS = WORKLOADS | {"Quotas": Quotas}
"""Quotas join half of the seeds, because they also count what the other workloads write."""
