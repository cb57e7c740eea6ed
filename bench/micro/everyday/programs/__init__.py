"""What users' programs do in the tasks. Each file runs in a process of its own, under ``client.py``.

A function's parameters name the facts that it gets, and its result must fit JSON. The modules that a file lists in
``IMPORTS`` are imported before its first call, so that no task's CPU time includes them.
"""
