"""The export of a store to an MLflow server, through MLflow's client. It needs the extra ``mlflow``.

`source` reads one revision as MLflow's entities. `experiments`, `runs`, `logged_models`, `registry` and `files` write
them to the `target`, in the order that `job` gives. `selection` chooses objects, `recorder` notes what is written,
`imports` finds the values that the server may have newer, `retries` repeats requests, and `report` lists the rest.
`allowed_files` and `credentials` keep from the server what it must not get.

**The server holds all state.** The request that creates a copy also tags it with its original's uid, so an export that
is killed at any point finds its copies again. Every other write is idempotent, or is compared with the server first.
A fingerprint, written last, lets the next export skip what has not changed.
"""
