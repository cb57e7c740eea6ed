"""Ten million rows are profiled and compared within 1 GB, and prefetching hides latency. ``-s`` prints the figures."""

import json
import subprocess
import sys
import time
from functools import partial

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from pyarrow import csv

from replica.client import connect
from synod.datasets.content import Cache
from synod.datasets.content.reading import prefetcher
from synod.metadata import Metadata
from tests.unit.datasets.content.conftest import Handler

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]

MILLION = 1_000_000

MEASURED = """
import atexit, re, sys, time
from synod.cli import main
peak = lambda: re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1]
atexit.register(lambda: print(peak(), time.process_time(), file=sys.stderr))
main()
"""


def run_within_a_gigabyte(url, *arguments):
    command = [sys.executable, "-c", MEASURED, "data", *arguments, "--json", "--endpoints", url]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    peak_kib, seconds = map(float, done.stderr.split()[-2:])
    print(f"\n{' '.join(arguments)}: {peak_kib * 1024 / 1e6:.0f} MB, {seconds:.0f} s of CPU")  # noqa: T201
    assert peak_kib * 1024 < 1e9
    return json.loads(done.stdout)


def rows(start, later):
    ids, rng = np.arange(start, start + MILLION), np.random.default_rng(start)
    names = pc.binary_join_element_wise("customer", pa.array(ids * 7919).cast(pa.string()), "example", " ")
    amounts = rng.normal(size=MILLION) + later * (ids % 1000 == 1)
    labels = pa.array(["cat", "dog", "eel"]).take(ids % 3)
    table = pa.table({"id": ids, "name": names, "amount": amounts, "n": rng.integers(0, 999, MILLION), "label": labels})
    return table.filter(ids % 1000 != later * 2)


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_ten_million_rows_are_profiled_and_compared_within_a_gigabyte(tmp_path):
    url = f"file:{tmp_path / 'store'}"
    with connect(url) as store:
        md = Metadata(store)
        for later in range(2):
            (root := tmp_path / str(later)).mkdir()
            for part in range(10):
                pq.write_table(rows(part * MILLION, later), root / f"{'train' if part else 'test'}-{part}.parquet")
            md.publish(md.draft("dataset", "big", data=root, copy=False))

    run = partial(run_within_a_gigabyte, url)
    assert [each["distinct"] for each in run("profile", "big@1.0.0")["columns"]] == [9_990_000] * 3 + [999, 3]
    keyed, keyless = (run("diff", "big@1.0.0", "big@1.1.0", *key) for key in (["--key", "id"], []))
    assert (keyed["added"], keyed["removed"], keyed["changed_by_column"]) == (10_000, 10_000, {"amount": 10_000})
    assert (keyless["added"], keyless["removed"]) == (20_000, 20_000)


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.parametrize(("suffix", "width"), [("parquet", 784), ("csv", 784), ("parquet", 5000)])
def test_a_wide_table_is_profiled_and_compared_within_a_gigabyte(tmp_path, suffix, width):
    url, path = f"file:{tmp_path / 'store'}", tmp_path / f"wide.{suffix}"
    pixels = pa.array(np.random.default_rng(0).integers(0, 256, 60_000 + width))
    table = pa.table({"id": np.arange(60_000)} | {f"pixel{n}": pixels[n : n + 60_000] for n in range(width)})
    (pq.write_table if suffix == "parquet" else csv.write_csv)(table, path)
    with connect(url) as store:
        md = Metadata(store)
        md.publish(md.draft("dataset", "wide", data=path, key="id", copy=False))
    columns = run_within_a_gigabyte(url, "profile", "wide")["columns"]
    assert [each["distinct"] for each in columns] == [60_000] + [256] * width
    assert run_within_a_gigabyte(url, "diff", "wide", "wide")["unchanged"] == 60_000


def test_a_thousand_files_are_read_behind_50_ms_of_latency(md, web, tmp_path, monkeypatch):
    for n in range(1000):
        (web.root / f"{n}.png").write_bytes(n.to_bytes(4) * 2500)
    version = md.draft("dataset", "d", data=web.root, uri=web.url(""))
    respond = Handler._respond
    monkeypatch.setattr(Handler, "_respond", lambda self, body: time.sleep(0.05) or respond(self, body))
    monkeypatch.setattr(Handler, "disable_nagle_algorithm", True)
    for ahead in (prefetcher.FILES_MAX, 0):
        monkeypatch.setattr(prefetcher, "FILES_MAX", ahead)
        web.sent.clear()
        started = time.perf_counter()
        samples = list(md.open(version, cache=Cache(tmp_path / f"cache-{ahead}")).shard(seed=1))
        print(f"\n{ahead} files ahead: {time.perf_counter() - started:.1f} s")  # noqa: T201
        assert len({each["content"] for each in samples}) == len(web.sent) == 1000
