"""Client watches: deliver every revision exactly once and in order, across replica and connection failures."""
