"""What it costs to read data by version: a table of a gigabyte from a web server on this machine.

    python -m bench.micro_data [--megabytes 1000] [--format csv|parquet] [--no-ranges] [--folder DIR]

Each line is a training of its own process that reads the table into a frame: with plain `requests` and `pandas`, by
version for the first time, for the second time, two at once, and after one that was killed while it read. The server
counts what it sends. The last two columns compare times with the first line. At last the file is changed, and must be
refused. The package `requests` has to be installed.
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
from replica.datasets.content import Cache
from replica.metadata import Metadata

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
    """Serves a folder, and knows how much it has sent."""

    daemon_threads = True
    sent = 0
    ranges = True
    lock = threading.Lock()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """A reader that was killed closes its connection; that is what this program does."""


class Handler(http.server.SimpleHTTPRequestHandler):
    """Files, or ranges of them."""

    protocol_version = "HTTP/1.1"
    server: Server

    def do_GET(self) -> None:
        """Send what is asked for."""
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

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - the base class calls it so
        """Say nothing."""


def table(path: Path, megabytes: int) -> None:
    """A table of about that size: numbers, words, dates, postcodes."""
    import numpy as np
    import pyarrow as pa
    import pyarrow.csv as arrow_csv
    import pyarrow.parquet as pq

    chance, rows = np.random.default_rng(0), 250_000
    writer: Any = None
    with path.open("wb") as file:
        while file.tell() < megabytes * 1_000_000:
            part = pa.table(
                {
                    "id": chance.integers(0, 1 << 40, rows),
                    **{f"x{number}": chance.normal(size=rows) for number in range(4)},
                    "size": chance.normal(size=rows).round(3),
                    "city": pa.array(chance.choice(["Oslo", "Rome", "Bern", "", "São Paulo"], rows)),
                    "postcode": pa.array(np.char.zfill(chance.integers(0, 99_999, rows).astype("U5"), 5)),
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
            self.say("published", (time.perf_counter() - began, time.process_time() - cpu), None)
            self.metadata = metadata
            self.run()

    def say(self, what: str, took: tuple[float, float], plain: tuple[float, float] | None) -> None:
        """A line of the table: seconds, and those of the processors."""
        sent = self.server.sent / self.path.stat().st_size
        times = "" if plain is None else "".join(f"{one / other:8.2f}" for one, other in zip(took, plain, strict=True))
        sys.stdout.write(f"{what:26} {took[0]:8.2f} s {took[1]:8.2f} CPU s  {sent:5.2f} files sent {times}\n")
        sys.stdout.flush()
        self.server.sent = 0

    def timed(self, *programs: list[str]) -> tuple[float, float]:
        """Run programs at once, each in a process of its own, and wait for all."""
        began, cpu = time.perf_counter(), _children_s()
        running = [subprocess.Popen([sys.executable, "-c", *each], stdout=subprocess.PIPE) for each in programs]
        rows = {each.communicate()[0] for each in running}
        if any(each.returncode for each in running) or len(rows) != 1:
            raise SystemExit(f"they do not agree: {rows}")
        return time.perf_counter() - began, _children_s() - cpu

    def fresh(self) -> list[str]:
        """A program that reads by version, with a cache that is empty."""
        self.caches += 1
        data = self.metadata.open(self.version, cache=Cache(self.directory / f"cache-{self.caches}"))
        path = self.directory / f"data-{self.caches}.pickle"
        path.write_bytes(pickle.dumps(data))
        return [BY_VERSION, str(path)]

    def run(self) -> None:
        """All lines."""
        plain = self.timed([PLAIN, self.url])
        self.say("requests and pandas", plain, plain)
        program = self.fresh()
        self.say("by version, first time", self.timed(program), plain)
        self.say("by version, second time", self.timed(program), plain)
        program = self.fresh()
        self.say("two at once, first time", self.timed(program, program), plain)
        program = self.fresh()
        killed = subprocess.Popen([sys.executable, "-c", *program], stdout=subprocess.DEVNULL)
        while self.server.sent < self.path.stat().st_size / 2:
            time.sleep(0.001)
        killed.send_signal(signal.SIGKILL)
        killed.wait()
        self.say("killed in the middle", (0, 0), None)
        self.say("by version, after that", self.timed(program), plain)
        with self.path.open("r+b") as file:
            was = os.pread(file.fileno(), 1, self.path.stat().st_size // 2)
            file.seek(self.path.stat().st_size // 2)
            file.write(b"\0")
        program = self.fresh()
        refused = subprocess.run([sys.executable, "-c", *program], capture_output=True, text=True, check=False)
        with self.path.open("r+b") as file:
            file.seek(self.path.stat().st_size // 2)
            file.write(was)
        sys.stdout.write(f"changed: {refused.stderr.strip().splitlines()[-1]}\n")


def _children_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def main() -> int:
    """The program."""
    parser = argparse.ArgumentParser(prog="python -m bench.micro_data", description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--format", choices=["csv", "parquet"], default="csv")
    parser.add_argument("--no-ranges", action="store_true", help="the server knows no ranges")
    parser.add_argument(
        "--folder", dest="directory", type=Path, help="where the table is made and stays, for the next time"
    )
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as caches:
        directory = options.directory or Path(caches)
        Bench(directory, Path(caches), options.megabytes, options.format, ranges=not options.no_ranges)
    return 0


if __name__ == "__main__":
    sys.exit(main())
