"""Building blocks of a replicated log: slot values, the in-memory window, in-order delivery and retention."""
