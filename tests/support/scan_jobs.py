"""Jobs for a replica's scan process, which imports this module."""

import gc
import os
import time
from functools import partial
from pathlib import Path

from replica.kv.machine import digest_of
from replica.storage.state.layers import merge_parts
from replica.storage.state.scan_process import ScanProcess
from replica.storage.state.stack import StackView


def wait_for_release(marker: Path, pause) -> None:
    """Write the process id to ``marker``, and wait for the file ``released`` beside it."""
    marker.write_text(str(os.getpid()))
    while not marker.with_name("released").exists():
        pause()
        time.sleep(0.01)


def digest_when_released(marker: Path, reader, pause):
    wait_for_release(marker, pause)
    return digest_of(reader)


def merge_when_released(marker: Path, replica: int, view, pause, **options):
    if os.getpid() != replica:
        wait_for_release(marker, pause)
    return merge_parts(view, pause, **options)


def merge_outside(replica: int, view, pause, **options):
    assert os.getpid() != replica
    return merge_parts(view, pause, **options)


def run_parent(directory: str) -> None:
    child = ScanProcess(StackView([]), [], Path(directory), lambda: None)
    child.run(partial(digest_when_released, Path(directory, "marker")))


def allocate_200_mib(_reader, _pause):
    return len(bytearray(200 << 20))


def count_collections_of_a_page(_reader, _pause):
    gc.collect()
    before = gc.get_stats()[0]["collections"]
    page = [[number] for number in range(10_000)]
    return len(page), gc.get_stats()[0]["collections"] - before
