"""Regional logs with key migration: the mechanism shared by `vpaxos` and `wankeeper`.

**Logs.** Each region has a MultiPaxos log, led in that region while one of its replicas is up. One more log belongs to
the *master*. Every replica stores all logs and delivers all their decisions (`replica.consensus.logs`). A
member's region is its zone, or its region if it has no zone; with neither, each replica is its own region.

**Moves** (`locations`). A key lives in one log at a time. That log's leader tracks where its accesses come from, and
asks the master to move it. The master decides the move. The key then departs from its log, after all commands in flight
there, and arrives in the next log. No replica reads past the arrival before it has read the old log up to the
departure. So a key has a single order across its moves, and no acknowledged write is left behind. Without a master,
keys are served where they are and do not move.

**Strays.** A command that is decided in a log that its key has left is a *stray*: every replica skips it. The replica
at which its client waits resubmits it to the key's current log.

**Quorums** (`options`). `f_z` is the number of region failures to tolerate. With `f_z >= 1`, every log is decided by
majorities in `f_z + 1` regions, and its leader is elected by majorities in all but `f_z`. Losing a region loses no
write, and other regions lead its log until it returns. With `f_z = 0`, a majority of the region alone decides and
elects, and losing the region stops its keys. The master's log then needs a majority of all replicas, or with
`local_master` a majority of its own region. A key's history reaches a quorum of its new region before the key arrives
there, so losing one region stops no other. Losing a local master stops all moves, and may stop the regions that keys
are moving from or to.

**Hierarchy** (`relays`). A log that one region decides alone exchanges proposals and votes only within that region. Its
leader sends each decision to the leaders of the other regions, which pass it on to their members. While a region's
leader is silent, another member relays. A replica that misses a decision fetches it after the next heartbeat. This
needs feature level 6; below it, proposals go to all replicas.

**Snapshots** record the keys' locations in their metadata (`Protocol.snapshot_mark`).

**Reconfiguration** works as in `replica.consensus.logs`. Keys stay in their region, under its log's number in the next
epoch. The keys of a region that loses its last member return to their initial log. A region without a leader cannot end
its log, so with `f_z = 0` no region may be down during a change.

**Limits.** Commands on several keys are not supported. Each key that has ever moved takes a few bytes in the header of
every snapshot; once they total 16 MiB, keys that have never moved stay where they are.
"""

from .options import PlacementOptions
from .protocol import RegionalLogs

__all__ = ["RegionalLogs", "PlacementOptions"]
