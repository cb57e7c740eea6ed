"""Benchmark of everyday tasks through each interface, beside etcd, MLflow's server and plain DuckDB. It needs Linux.

    python -m bench.micro.everyday --mlflow PYTHON [--only 'cli-*' mlflow-alias] [--scale 0.1] [--seed 2] [--json]

Each task runs once at a usual size and once at ten times that, on new servers for each size. Synod and its peer get the
same seeded inputs, take turns, and must return the same expected result. A task that fails has no figures.

A task's name begins with its interface: ``library``, ``cli``, ``etcdctl``, ``grpc`` (etcd's API), ``mlflow`` (MLflow's
client) or ``page`` (the console, beside the request that MLflow's UI sends). `keys`, `tracking` and `tables` declare
the tasks in the terms of `task`. `runner` measures them on a `site` for each system, and `report` compares the costs.

- CPU time is that of the client and all its servers, until the servers are idle again. A command's includes its
  start, whereas a library's excludes its imports. A page's has no browser.
- Memory is the sum of the peak resident sizes of the same processes. It includes mapped files, and what earlier tasks
  have left in the servers and in a library's process.
- A replica's longest iteration is the most CPU time that its event loop used at once, as `loop_probe` bounds it.
"""
