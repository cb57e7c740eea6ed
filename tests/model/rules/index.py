"""Faults of the console's derived index, none of which may change a result."""

from tests.model.rules.declaration import RUN, one_of, rule
from tests.support.index_faults import FAULTS


@rule(run=RUN, fault=one_of(*FAULTS), weight=2)
def disturb_index(world, *, run, fault):
    """Restart the console after a fault. The run is an argument so that it is checked."""
    world.console.restart(fault)
