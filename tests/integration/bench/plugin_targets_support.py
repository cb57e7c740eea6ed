"""The helpers that `test_plugin_targets` shares with other tests."""

from pathlib import Path

ROOT = Path(__file__).parents[3]
SOURCE = ROOT / "tests/support/line_store.py"
STORE = f"{SOURCE}:LineStore"
