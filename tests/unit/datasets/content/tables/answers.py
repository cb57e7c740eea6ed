"""``python answers.py QUESTIONS ANSWERS``: put pickled questions about tables to the Synod on the ``PYTHONPATH``.

It uses only what the last release had too, and imports nothing from the tests.
"""

import functools
import logging
import pickle
import sys
import warnings
from pathlib import Path

import synod
from synod.datasets.detection.gate import check_constraints


def answer_all(questions):
    """Return for each question the numbers of the rows, or the error as text."""
    with synod.connect("memory:") as store, warnings.catch_warnings():
        warnings.simplefilter("ignore")
        md = synod.Metadata(store)

        @functools.cache
        def version(path):
            return md.open(md.draft("dataset", Path(path).name.replace(".", "-"), data=path))

        def answer(kind, path, asked):
            try:
                if kind == "filter":
                    return version(path).to_arrow(["n"], asked)["n"].to_pylist()
                source = version(path) if kind == "constraint on a version" else path
                found = check_constraints(source, [asked]).violations
            except Exception as error:  # noqa: BLE001 - a release may raise anything
                return f"{type(error).__name__}: {error}"
            return "undecided" if found and not found[0].rows else [row for each in found for row in each.rows]

        return [answer(*each) for each in questions]


if __name__ == "__main__":
    logging.disable(logging.WARNING)
    Path(sys.argv[2]).write_bytes(pickle.dumps(answer_all(pickle.loads(Path(sys.argv[1]).read_bytes()))))
