"""MLflow's webhooks: their routes, their page, and the delivery of their events.

Every console with allowed hosts runs a `dispatcher`, which starts a `worker` for each active webhook. The workers of
one webhook contend for its lock. The holder appends the events of its `feed` to a queue in the store, and sends the
oldest entry until that is accepted or given up. An entry leaves the queue only afterwards, so a crash repeats it and
loses nothing.
"""
