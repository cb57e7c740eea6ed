"""The helpers that `test_laws` shares with other tests."""

import os

import hypothesis

from tests.support.sweeps import sweep

FRESH_EXAMPLES = int(os.environ.get("LAW_EXAMPLES", "0"))
BATCH_EXAMPLES = min(FRESH_EXAMPLES, 100)

law = hypothesis.settings(
    max_examples=BATCH_EXAMPLES or sweep(45),
    derandomize=not FRESH_EXAMPLES,
    phases=["explicit", "generate", "shrink"],
    database=None,
    deadline=None,
    report_multiple_bugs=False,
    suppress_health_check=list(hypothesis.HealthCheck),
)
