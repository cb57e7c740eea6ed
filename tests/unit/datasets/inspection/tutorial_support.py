"""The helpers that `test_tutorial` shares with other tests."""

from tests.support.docs import DOCS

GUIDE = DOCS / "how-to/model-inspection.md"
