"""Names that earlier releases exported from this package."""

from .batch_split import BatchPart, split_batch
from .machine import ObjectMachine
from .registers import RegisterMachine
from .supported_operations import SupportedOperations

Abilities = SupportedOperations
Part = BatchPart
cut = split_batch

for _machine in (ObjectMachine, RegisterMachine):
    for _old, _new in {"scavenging": "gc_pending", "settle": "run_deferred", "settled": "deferred_done"}.items():
        setattr(_machine, _old, vars(_machine)[_new])
