"""The operating system and other processes, for all packages: platforms, memory limits, threads, children and Dask."""
