"""Base of protocols that partition keys over several MultiPaxos logs, each with a preferred leader.

`PartitionedLogs` presents the logs to the protocol driver as one protocol. Subclasses route each command to a log: by
key hash in `replica.consensus.kpaxos`, by the key's current location in `replica.consensus.placement`.

**Snapshots.** One snapshot covers all logs. A replica that lacks slots discarded by a log's leader requests one, and
tries other replicas if the leader has none that fits. Installing it replaces the whole state and may roll other logs
back, so all logs restart from their records. Snapshots are never merged: if every replica had discarded something that
all others lack, they would stay behind. `retention` prevents that.

**Retries.** A command that is forwarded twice may be decided twice. It is executed once, because the deduplication
state is stored with its key.

**Reconfiguration.** The epoch ends with a seal command in every log (`replica.consensus.composition.sealing`). The one
in the first log chooses the next configuration, and the leaders of the other logs then propose the same. All replicas
therefore leave the epoch with the same state, and the next epoch may partition the keys differently.
"""

from .protocol import PartitionedLogs, key_of

__all__ = ["PartitionedLogs", "key_of"]
