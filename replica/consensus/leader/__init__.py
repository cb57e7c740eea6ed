"""Building blocks of leader-based protocols: batching, pipelining, elections, ReadIndex and event dispatch."""
