"""Keys that live in the log of a region, and move from one to another: what `vpaxos` and `wankeeper` share.

Theory of operation
-------------------
**Logs.** Each region has a log, a MultiPaxos that is led there while a replica of the region is up, and there is one
more, the *master's*, over all. Every replica takes part in all of them and delivers all that they decide
(`replica.consensus.logs`). A member's region is its zone, or its region where it names no zone; without either, each
replica is a region of its own.

**Moves** (`places`). A key lives in one log at a time. The leader of that log sees who accesses it, and asks the master
to order the key elsewhere. The order is decided; the key leaves its log behind everything that was under way there; and
it arrives in the next one, which nobody reads on in before having read the old one up to the departure. So a key has
one order through all its moves, and nothing acknowledged is left behind. Without a master keys are served where they
are, and do not move.

**Strays.** A command that finds its key gone is executed nowhere, and everybody agrees on that. The replica where its
client waits passes it on to where the key lives.

**Quorums** (`options`). With ``f_z`` of 1 or more, every log is decided by majorities in ``f_z + 1`` regions and taken
over with majorities in all but ``f_z``: no write is lost with a region, and others lead its log until it is back. With
``f_z = 0`` a majority of the region decides and elects, and nobody else is waited for; the loss of the region stops its
keys. The master's log then asks a majority of all replicas, or with ``local_master`` one of its own region. What came
from elsewhere is on a quorum of the new region before a key arrives there, so that the loss of one region stops no
other; that of a local master stops all moves, and may stop the regions that keys are on their way from or to.

**Snapshots.** One says where the keys live besides what they hold: as its mark.

**Members** change as `replica.consensus.logs` says. Keys stay in their region, under the number that its log has in the
next epoch. Where a region is gone with its last member, they begin anew. A region without a leader cannot end its log:
with ``f_z = 0`` no region may be down while members change.

**What it can't do.** Order commands on several keys. Each key that ever moved takes a few bytes in the header of every
snapshot; when they add up to 16 MiB, keys that have never moved stay where they are.
"""

from .options import PlacementOptions
from .protocol import RegionalLogs

__all__ = ["RegionalLogs", "PlacementOptions"]
