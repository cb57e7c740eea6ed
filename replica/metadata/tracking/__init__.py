"""Live runs: how what a training logs reaches the store exactly once, whatever fails on the way.

A process never sends what it logs directly. It appends a record (`records`) to its own log in the *spool*, a directory
on local disk (`spool`), and returns. An `uploader` applies the records in order. Each transaction also advances that
log's *cursor* in the store, on condition that the cursor is unchanged. So any process may upload any log at any time,
and every record takes effect once: the run's `owner` while it lives, a `worker` on another host, or ``synod md sync``
afterwards (`recovery`). The end of a run is a record too, so a result outlives both an outage and its process.

==============  ========================================================================================================
`run`           `Run`, the asyncio API: validates arguments and writes records
`blocking`      `SyncRun`, the same for programs without an event loop
`start`         `start_run` and `download`: no types, no set-up
`owner`         the process that started the run: heartbeat, background upload, the bounded wait at the end
`worker`        a forked child, or a process that unpickled the run
`heartbeat`     renews the run's lease and tells an outage of the store from a pause of the process
`signals`       SIGTERM; `exiting` keeps the connection usable while the interpreter exits
`lifecycle`     the transactions that create, reclaim and end a run
`points`        the transactions that append metric points
`outputs`       validation and atomic publication of outputs, with `staging` for more than one transaction holds
`params`        parameters, one key each
`files`         artifact files in storage; `registry` records them and numbers model versions
`local`         the client side of the local store, which starts on demand
==============  ========================================================================================================
"""
