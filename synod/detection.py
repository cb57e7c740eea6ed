"""Error detection for tables."""

from synod.datasets.detection import annotate, detect, read_findings, read_labels, read_table, wrong_rows

__all__ = ["annotate", "detect", "read_findings", "read_labels", "read_table", "wrong_rows"]
