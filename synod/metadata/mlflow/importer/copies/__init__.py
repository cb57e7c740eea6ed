"""The *copies* that an export has made on an MLflow server, and their way back into the store of their originals.

`marks` and `limits` are shared with the export: the tags that it leaves, and how it fits names and values.
`recognition` finds the original of each copy. The other modules apply what was changed in MLflow to that original.

A copy is never imported as a new object, and its deletion never deletes the original: a team that was handed results
may clean up its own server.
"""
