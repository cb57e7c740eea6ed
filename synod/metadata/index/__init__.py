"""The derived index: a disposable SQLite copy of the values by which searches filter and sort.

A *partition* is a set of keys, such as the runs of an experiment, and a *projection* a value of each key, such as one
metric. Both are read from the store when a search first needs them. One watch of the store then records which keys
have changed (`feed`), and a search reloads only those that it uses (`view`).
``docs/internals/derived-index.md`` has the rules.
"""
