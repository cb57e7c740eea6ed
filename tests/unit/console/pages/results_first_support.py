"""The helpers that `test_results_first` shares with other tests."""

RESULTS = ["val/acc1", "val/acc5", "val/loss", "train/loss"]
COUNTERS = ["epoch", "grad_norm", "lr", "perf/data_time", "perf/memory", "perf/speed"]
