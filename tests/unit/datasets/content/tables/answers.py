"""``python answers.py QUESTIONS ANSWERS``: put pickled questions about tables to the Synod on the ``PYTHONPATH``.

It uses only what 0.9.0 had too, and imports nothing from the tests.
"""

import functools
import logging
import pickle
import sys
import warnings
from pathlib import Path

import synod
from synod.datasets.detection.constraints import parse
from synod.datasets.detection.readers import read_table
from synod.datasets.detection.violations import find_violations


def answer_all(questions):
    """Return for each question the numbers of the rows, or the error as text."""
    with synod.connect("memory:") as store, warnings.catch_warnings():
        warnings.simplefilter("ignore")
        md = synod.Metadata(store)

        @functools.cache
        def version(path):
            return md.open(md.draft("dataset", Path(path).name.replace(".", "-"), data=path))

        @functools.cache
        def table(path, is_published):
            return read_table(version(path) if is_published else path)

        def answer(kind, path, asked):
            try:
                if kind == "filter":
                    return version(path).to_arrow(["n"], asked)["n"].to_pylist()
                read = table(path, kind == "constraint on a version")
                found = list(find_violations(read, parse([asked], read.names)).values())
            except Exception as error:  # noqa: BLE001 - a release may raise anything
                return f"{type(error).__name__}: {error}"
            return "undecided" if found and not found[0].rows else [row for each in found for row in each.rows]

        return [answer(*each) for each in questions]


if __name__ == "__main__":
    logging.disable(logging.WARNING)
    Path(sys.argv[2]).write_bytes(pickle.dumps(answer_all(pickle.loads(Path(sys.argv[1]).read_bytes()))))
