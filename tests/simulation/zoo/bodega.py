"""Planted bugs of Bodega and the checks expected to detect them."""

from replica.consensus.bodega import PROTOCOL
from replica.consensus.bodega.planted import BUGS, planted
from replica.simulation.invariants.bodega import LEASES_CHECK, READ_INDEX_CHECK
from replica.simulation.oracles.total_order import LOCAL_READS_CHECK
from replica.simulation.zoo import Specimen

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset({LEASES_CHECK, LOCAL_READS_CHECK, READ_INDEX_CHECK, "linearizability"}),
        spec=planted(bug),
        sound=PROTOCOL,
    )
    for bug, consequence in BUGS.items()
)
