"""The helpers that `test_metrics` shares with other tests."""

from pathlib import Path

from tests.formats.metadata import __file__ as formats

ARCHIVES = sorted(Path(formats).parent.glob("*.tar.xz"))
