"""Times the metadata library as a user's script would, and prints mean ms by call: ``metadata_latency.py URL``."""

import json
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import synod

samples: dict[str, list[float]] = defaultdict(list)


@contextmanager
def timed(call: str) -> Iterator[None]:
    time.sleep(0.05)
    started = time.perf_counter()
    yield
    samples[call].append(1e3 * (time.perf_counter() - started))


def main(url: str) -> None:
    with synod.connect(url) as store:
        metadata = synod.Metadata(store)
        for trial in range(9):
            with timed("start_run"):
                run = synod.start_run(params={"trial": trial}, endpoints=url)
            for step in range(3):
                with timed("log_metrics"):
                    run.log_metrics({"loss": 1 / (1 + step)})
                    run.flush()
            Path("model.bin").write_bytes(bytes([trial]))
            with timed("log_model"):
                model = run.log_model("model.bin", "classifier", aliases="candidate")
            with timed("set_alias"):
                metadata.alias("classifier@production", model)
            with timed("resolve_alias"):
                metadata.resolve("classifier@production")
            with timed("search_runs"):
                metadata.find("synod.run", order_by="metrics.loss", limit=20)
            with timed("end_run"):
                run.finish()
    json.dump({call: statistics.mean(times[1:]) for call, times in samples.items()}, sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1])
