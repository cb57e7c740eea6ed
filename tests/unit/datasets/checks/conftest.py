"""Fixtures that these tests share with those of another package."""

from tests.unit.datasets.content.conftest import directory, isolated_directories, md, open_draft, shortcuts, table, web

__all__ = ["directory", "isolated_directories", "md", "open_draft", "shortcuts", "table", "web"]
