"""Building blocks of leader-based protocols: batching, ReadIndex, CheckQuorum and event dispatch."""
