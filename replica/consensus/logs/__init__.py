"""Several MultiPaxos logs in one replica, each with a home that leads it: what protocols share that deal keys out.

`protocol` holds the logs and has the driver see one protocol; which log a command belongs to is said by whoever derives
from it: a hash in `replica.consensus.kpaxos`, where the key has moved in `replica.consensus.placement`. `retention`
keeps what peers still need, `messages` is what replicas say to each other.

**Snapshots.** One covers all logs. A replica that lacks what a log has discarded asks for one. It replaces the whole
state, which may go back in other logs; so every log starts again from its records, as after a restart. Where
the leader of a log has none that serves, another replica is asked. Snapshots are not merged: if each replica should
have discarded something that all others lack, they stay behind. `retention` is there to keep that from happening.

**Retries.** A command that was passed on twice may be decided twice, and is executed once: what makes it so is
remembered with the key.

**Members.** The epoch ends with a last word in each log (`replica.consensus.composition.sealing`). That of the first
log says what follows; whoever leads another one hears of it and has that end, too. So all replicas leave the epoch with
the same state, and in the next one keys may be dealt in another way.
"""

from .protocol import PartitionedLogs, key_of

__all__ = ["PartitionedLogs", "key_of"]
