"""A replica as a cluster member: peer connections, admission as a voter, epoch changes, state transfer and joining."""
