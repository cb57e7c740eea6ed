"""Fixtures that these tests share with those of another package."""

from tests.unit.datasets.content.conftest import isolated_directories, md, open_draft, shortcuts, table, web

__all__ = ["isolated_directories", "md", "open_draft", "shortcuts", "table", "web"]
