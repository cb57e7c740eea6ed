"""Benchmarks of the ML metadata store: at scale, against SQL databases and MLflow, and for the space of metrics.

    python -m bench.micro.micro_metadata scale --artifacts 100000 --edges 1000000
    python -m bench.micro.micro_metadata compare --processes 16 --repetitions 5 --seconds 5

``scale`` loads three replicas through the public client, times queries, and runs the consistency checker. ``compare``
runs the ``metadata`` workload from many processes, interleaved on Synod, SQLite (WAL, ``synchronous=FULL``) and
PostgreSQL (fsync on, if installed), and then verifies that all acknowledged writes exist. ``slow`` measures the space
and CPU time of points that arrive step by step, and ``many`` the reads of very long curves.
``files`` times a large upload and download through a console and through ``mlflow server``.

All are sensitive to background load, so ratios within one run are more reliable than absolute numbers.
"""
