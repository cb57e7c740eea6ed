"""Benchmark of reading a versioned dataset: a 1 GB table from a local web server.

``python -m bench.micro.micro_data [--megabytes 1000] [--format csv|parquet] [--no-ranges] [--folder DIR]``

In each row a new process reads the table into a DataFrame: with plain `requests` and `pandas`, by version with a cold
cache, with a warm cache, two at once, and after a reader was killed. The server counts the bytes that it sends. The
last two columns are times relative to the first row. Finally the file is modified, and reading it must fail. Needs the
`requests` package.
"""

from __future__ import annotations

import argparse
import functools
import http.server
import os
import pickle
import re
import resource
import signal
import subprocess
import sys
import tempfile
import threading
import time
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

from replica.client import connect
from replica.system.children import python_command
from synod.datasets.content import Cache
from synod.metadata import Metadata

PIECE_BYTES: Final = 1 << 20

PLAIN: Final = """
import io, sys, requests, pandas
body = requests.get(sys.argv[1]).content
read = pandas.read_csv if sys.argv[1].endswith("csv") else pandas.read_parquet
print(len(read(io.BytesIO(body))))
"""

BY_VERSION: Final = """
import pickle, sys
with open(sys.argv[1], "rb") as file:
    data = pickle.load(file)
print(len(data.to_pandas()))
"""


class Server(http.server.ThreadingHTTPServer):
    """Serves a directory and counts the bytes sent."""

    daemon_threads = True
    sent = 0
    ranges = True
    lock = threading.Lock()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore errors: the benchmark kills a reader on purpose."""


class Handler(http.server.SimpleHTTPRequestHandler):
    """Serves files, with range requests."""

    protocol_version = "HTTP/1.1"
    server: Server

    def do_GET(self) -> None:
        path = Path(self.translate_path(self.path))
        size = path.stat().st_size
        options = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", "")) if self.server.ranges else None
        start, end = (int(options[1]), min(int(options[2]) + 1, size)) if options else (0, size)
        self.send_response(HTTPStatus.PARTIAL_CONTENT if options else HTTPStatus.OK)
        if options:
            self.send_header("Content-Range", f"bytes {start}-{end - 1}/{size}")
        self.send_header("Content-Length", str(end - start))
        self.end_headers()
        with path.open("rb") as file:
            while start < end:
                count = os.sendfile(self.connection.fileno(), file.fileno(), start, min(PIECE_BYTES, end - start))
                start += count
                with self.server.lock:
                    self.server.sent += count

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - the base class's name
        """Suppress the access log."""


def table(path: Path, megabytes: int) -> None:
    """Write a table of about ``megabytes`` with numbers, words and postcodes."""
    import numpy as np
    import pyarrow as pa
    import pyarrow.csv as arrow_csv
    import pyarrow.parquet as pq

    rng, rows = np.random.default_rng(0), 250_000
    writer: Any = None
    with path.open("wb") as file:
        while file.tell() < megabytes * 1_000_000:
            part = pa.table(
                {
                    "id": rng.integers(0, 1 << 40, rows),
                    **{f"x{number}": rng.normal(size=rows) for number in range(4)},
                    "size": rng.normal(size=rows).round(3),
                    "city": pa.array(rng.choice(["Oslo", "Rome", "Bern", "", "São Paulo"], rows)),
                    "postcode": pa.array(np.char.zfill(rng.integers(0, 99_999, rows).astype("U5"), 5)),
                }
            )
            if writer is None:
                kind: Any = arrow_csv.CSVWriter if path.suffix == ".csv" else pq.ParquetWriter
                writer = kind(file, part.schema)
            writer.write_table(part)
        writer.close()


class Bench:
    """One table on one server."""

    def __init__(self, directory: Path, caches: Path, megabytes: int, kind: str, *, ranges: bool) -> None:
        self.path = directory / f"table.{kind}"
        if not self.path.exists():
            table(self.path, megabytes)
        self.server = Server(("127.0.0.1", 0), functools.partial(Handler, directory=str(directory)))
        self.server.ranges = ranges
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        self.url = f"http://127.0.0.1:{self.server.server_port}/{self.path.name}"
        self.directory = caches
        self.caches = 0
        with connect("memory:") as store:
            metadata = Metadata(store)
            began, cpu = time.perf_counter(), time.process_time()
            self.version = metadata.publish(metadata.draft("dataset", "table", data=self.path, uri=self.url))
            self.print_row("published", (time.perf_counter() - began, time.process_time() - cpu), None)
            self.metadata = metadata
            self.run()

    def print_row(self, what: str, took: tuple[float, float], plain: tuple[float, float] | None) -> None:
        """Print a row with elapsed and CPU seconds."""
        sent = self.server.sent / self.path.stat().st_size
        times = "" if plain is None else "".join(f"{one / other:8.2f}" for one, other in zip(took, plain, strict=True))
        sys.stdout.write(f"{what:26} {took[0]:8.2f} s {took[1]:8.2f} CPU s  {sent:5.2f} files sent {times}\n")
        sys.stdout.flush()
        self.server.sent = 0

    def timed(self, *programs: list[str]) -> tuple[float, float]:
        """Run the programs in parallel, and return the elapsed and CPU seconds."""
        began, cpu = time.perf_counter(), _children_s()
        running = [subprocess.Popen(python_command("-c", *each), stdout=subprocess.PIPE) for each in programs]
        rows = {each.communicate()[0] for each in running}
        if any(each.returncode for each in running) or len(rows) != 1:
            raise SystemExit(f"the readers failed or disagree: {rows}")
        return time.perf_counter() - began, _children_s() - cpu

    def fresh(self) -> list[str]:
        """Return a program that reads by version with an empty cache."""
        self.caches += 1
        data = self.metadata.open(self.version, cache=Cache(self.directory / f"cache-{self.caches}"))
        path = self.directory / f"data-{self.caches}.pickle"
        path.write_bytes(pickle.dumps(data))
        return [BY_VERSION, str(path)]

    def run(self) -> None:
        plain = self.timed([PLAIN, self.url])
        self.print_row("requests and pandas", plain, plain)
        program = self.fresh()
        self.print_row("by version, first time", self.timed(program), plain)
        self.print_row("by version, second time", self.timed(program), plain)
        program = self.fresh()
        self.print_row("two at once, first time", self.timed(program, program), plain)
        program = self.fresh()
        killed = subprocess.Popen(python_command("-c", *program), stdout=subprocess.DEVNULL)
        while self.server.sent < self.path.stat().st_size / 2:
            time.sleep(0.001)
        killed.send_signal(signal.SIGKILL)
        killed.wait()
        self.print_row("killed in the middle", (0, 0), None)
        self.print_row("by version, after that", self.timed(program), plain)
        with self.path.open("r+b") as file:
            was = os.pread(file.fileno(), 1, self.path.stat().st_size // 2)
            file.seek(self.path.stat().st_size // 2)
            file.write(b"\0")
        program = self.fresh()
        refused = subprocess.run(python_command("-c", *program), capture_output=True, text=True, check=False)
        with self.path.open("r+b") as file:
            file.seek(self.path.stat().st_size // 2)
            file.write(was)
        sys.stdout.write(f"changed: {refused.stderr.strip().splitlines()[-1]}\n")


def _children_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.micro.micro_data", description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--format", choices=["csv", "parquet"], default="csv")
    parser.add_argument("--no-ranges", action="store_true", help="disable range requests")
    parser.add_argument("--folder", dest="directory", type=Path, help="keep the table in this directory for later runs")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as caches:
        directory = options.directory or Path(caches)
        Bench(directory, Path(caches), options.megabytes, options.format, ranges=not options.no_ranges)
    return 0


if __name__ == "__main__":
    sys.exit(main())
