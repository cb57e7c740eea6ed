"""The spool: a run's logs on local disk, the format of their records, and the locks on them."""
