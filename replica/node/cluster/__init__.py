"""A replica as a cluster member: peer connections, admission, epoch changes, state transfer and joining."""
