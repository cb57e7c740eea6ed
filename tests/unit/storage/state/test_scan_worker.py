"""The child process that scans a state."""

import pytest

from replica.storage.state.scan_process import ScanProcess
from replica.storage.state.stack import StackView
from tests.support import scan_jobs

pytestmark = pytest.mark.heavy


def test_a_page_of_records_starts_no_collection_of_cycles(tmp_path):
    child = ScanProcess(StackView([]), [], tmp_path, lambda: None)
    assert child.run(scan_jobs.count_collections_of_a_page) == (10_000, 0)
