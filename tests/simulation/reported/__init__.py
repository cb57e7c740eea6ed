"""Safety bugs from public reports of other implementations, planted without knowledge of the simulator's search.

They measure the search on bugs that it was not tuned for, so they are no part of the zoo and have no pinned seeds.
``python -m tests.simulation.reported`` runs the default campaign on each.
"""

from tests.simulation.reported.epaxos import schedules as epaxos
from tests.simulation.reported.multipaxos import schedules as multipaxos
from tests.simulation.reported.raft import schedules as raft

BUGS = {bug.name: bug for bug in (*raft.BUGS, *multipaxos.BUGS, *epaxos.BUGS)}
