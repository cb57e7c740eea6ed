"""Records every replica's log, fails a test whose replica failed, and keeps the logs of failing tests.

`plugin` is the pytest plug-in. It reads from `in_process` and from `subprocesses`, whose logs
``startup/sitecustomize.py`` writes inside each replica's process.
"""
