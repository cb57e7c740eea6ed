"""Errors in tables: which cells are wrong, found from a few rows that somebody has looked at.

`detect` gives each cell a probability. What an error looks like is known three times over. Beforehand, from errors of
any kind made up in the table itself: what is rare, what looks like something frequent, what the rest of its row
contradicts. From the labelled rows: how values are spoilt *here*, which is then done to other cells, until wrong cells
are as many as the model needs. And from each column's own habits, as far as labels tell of them.
Approximate dependencies (`dependencies`, `voting`) and label propagation (`propagation`) then revise the probabilities,
and suggest right values.

The ideas are those of HoloDetect (Heidari, McGrath, Ilyas, Rekatsinas: "HoloDetect: Few-Shot Learning for Error
Detection", SIGMOD 2019): learnt transformations, a policy for where they apply, wide and deep features.
"""

from replica.extras import extra

with extra("detection"):
    from replica.datasets.detection.dependencies import Dependency
    from replica.datasets.detection.detector import Detector, detect
    from replica.datasets.detection.findings import Finding, Findings
    from replica.datasets.detection.labels import Labels
    from replica.datasets.detection.lineage import annotate, wrong_rows
    from replica.datasets.detection.readers import read_labels, read_table
    from replica.datasets.detection.table import Table, TableError

__all__ = ["detect", "Detector", "Findings", "Finding", "Dependency", "Labels", "Table", "TableError"]
__all__ += ["read_table", "read_labels", "annotate", "wrong_rows"]
