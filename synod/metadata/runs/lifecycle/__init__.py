"""The run layer: the rules for experiments and runs, which every entry point shares.

The native API, the uploader of a spool, MLflow's API, imports and the console all change a run through these modules,
so each rule is written once. The rules are:

- A run is ``RUNNING`` exactly while it has a running marker. Only `states.write_run` writes either.
- The process that holds a run's lease decides how it ends. Another client may fail or cancel it, but not complete it.
- A soft deletion hides what existed at that time. A training that starts or returns later is never hidden (`trash`).

How a run is created, resumed and forked is the subject of `synod.metadata.runs.attempts`, which builds on these rules.
"""
