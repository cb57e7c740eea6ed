"""The location of the manual, for tests that run its examples."""

from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
