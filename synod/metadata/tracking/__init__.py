"""Experiment tracking: live runs whose logged data reaches the store exactly once, despite crashes and outages.

A process appends each record to its own log in the *spool*, a directory on local disk (`spooling`), and
returns. An `uploader` applies the records in order. Each transaction also advances that log's *cursor*, its committed
position, by compare-and-swap. So any process may upload any log at any time: the run's `owner` while it lives, a
`worker` on another host, or ``synod md sync`` afterwards (`recovery`). The end of a run is a record too, so a result
survives both an outage and the death of its process.
"""
