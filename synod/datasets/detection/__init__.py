"""Few-shot error detection for tables: finds erroneous cells from a few labelled rows.

`detect` gives each cell a score, which labels calibrate to an error probability. The classifier learns from:

- generic synthetic errors injected into the table, which need no labels: rare values, near-duplicates of frequent
  values, and values that contradict their row;
- data augmentation: transformations learned from the labelled errors are applied to other cells;
- per-column patterns in the labels.

Approximate functional dependencies and label propagation then revise the probabilities and suggest corrections.
Cross-validation on the labels decides how far each of them is trusted in each column.

The approach follows HoloDetect (Heidari, McGrath, Ilyas, Rekatsinas: "HoloDetect: Few-Shot Learning for Error
Detection", SIGMOD 2019): learned transformations, an augmentation policy, and wide and deep features.
"""

from replica.extras import extra

with extra("detection"):
    from synod.datasets.detection.dependencies import Dependency
    from synod.datasets.detection.detector import Detector, detect
    from synod.datasets.detection.findings import Finding, Findings
    from synod.datasets.detection.labels import Labels
    from synod.datasets.detection.lineage import annotate, wrong_rows
    from synod.datasets.detection.readers import read_findings, read_labels, read_table
    from synod.datasets.detection.table import Table, TableError
    from synod.datasets.detection.violations import Violation

__all__ = ["detect", "Detector", "Findings", "Finding", "Dependency", "Violation", "Labels", "Table", "TableError"]
__all__ += ["read_table", "read_labels", "read_findings", "annotate", "wrong_rows"]
