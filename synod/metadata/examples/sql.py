"""Example: inspect what a character-level RNN learns about SQL.

Samples queries from a small grammar, trains an RNN to predict the next character, and scores its units against 100
hypotheses: grammar rules and their boundaries, keywords, and the most frequent bigrams and trigrams. Everything is
generated from a seed; only the ``inspection`` extra is required.

With ``--store ENDPOINTS`` (or ``memory:``), the data and the network are recorded as artifacts and the inspection as an
execution. ``--page FILE`` writes the HTML report.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import Any, Final

import numpy as np

from replica.client import connect
from synod.datasets.inspection import Findings, Hypotheses, Model, Records, frequent_ngrams, inspect, rules, words
from synod.datasets.inspection.examples.grammar import RULES, START, lark_grammar, queries
from synod.datasets.inspection.examples.network import Network, train
from synod.datasets.inspection.records import digest
from synod.metadata import Metadata
from synod.metadata.query.rendering.graphs import tree

WORDS: Final = ("SELECT", "FROM", "WHERE", "AND", "OR", "ORDER", "BY", "DESC", "LIMIT", "MAX", "COUNT", "AVG")
HYPOTHESES: Final = 100


def hypotheses(texts: list[str], count: int = HYPOTHESES) -> list[Hypotheses]:
    """Return ``count`` hypotheses: rules and their boundaries, keywords, and n-grams for the remainder."""
    # Skip the start rule, which covers every character.
    found = [rules(lark_grammar(), [name for name in RULES if name != START], start=START, parser="lalr", edges=True)]
    found += words(*WORDS)
    missing = count - sum(len(each.names) for each in found)
    pairs = missing // 2
    return [*found, *frequent_ngrams(texts, 2, pairs), *frequent_ngrams(texts, 3, missing - pairs)]


def model(network: Network, artifact: Any = None) -> Model:
    """Wrap the network as a `Model`, versioned by its weights."""
    version = digest(np.concatenate([weight.ravel() for weight in network.weights.values()]))
    return Model("characters", lambda texts: {"state": network(texts)}, version, artifact)


def _print(line: str) -> None:
    sys.stdout.write(line + "\n")


def project(
    records: int, units: int, steps: int, *, metadata: Metadata | None = None, output: Path | None = None
) -> Findings:
    """Generate queries, train a network and inspect it."""
    texts = queries(records)
    network, losses = train(texts, units=units, steps=steps)
    _print(f"trained on {records} queries; the loss per character fell from {losses[0]:.2f} to {losses[-1]:.2f}")
    if metadata is None:
        return inspect(model(network), texts, hypotheses(texts), output=output)
    metadata.define_type("CharacterNetwork", properties={"loss": float})
    metadata.define_type("TrainCharacters", kind="execution")
    version = metadata.publish(metadata.draft("dataset", "sql-queries", digest=f"sha256:{digest(texts)}"))
    with metadata.execution("TrainCharacters", inputs=[version]) as run:
        made = run.output("CharacterNetwork", properties={"loss": losses[-1]})
    return inspect(
        model(network, made.artifact),
        Records(texts, artifact=version),
        hypotheses(texts),
        metadata=metadata,
        output=output or Path("sql-findings.jsonl"),
    )


def main(arguments: list[str] | None = None) -> int:
    """Run the example."""
    parser = argparse.ArgumentParser(prog="python -m synod.metadata.examples.sql", description=__doc__)
    parser.add_argument("--records", type=int, default=5000)
    parser.add_argument("--units", type=int, default=128)
    parser.add_argument("--steps", type=int, default=300, help="number of training batches")
    parser.add_argument("--store", help="endpoints of a cluster, or memory:")
    parser.add_argument("--output", type=Path, help="file for the findings (default with --store: sql-findings.jsonl)")
    parser.add_argument("--page", type=Path, help="file for the HTML report")
    given = parser.parse_args(arguments)
    if given.store is None:
        findings = project(given.records, given.units, given.steps, output=given.output)
    else:
        with connect(given.store) as store:
            metadata = Metadata(store)
            findings = project(given.records, given.units, given.steps, metadata=metadata, output=given.output)
            _print("\n".join(tree(metadata.lineage(findings.execution, direction="up"))))
    _print(f"{findings.records} of {findings.records_all} records were read")
    for measure in ("correlation", "logistic l2"):
        for each in findings.strongest(10, measure):
            _print(f"{measure:12} {each.unit!s:>4} {each.score:6.3f}  {each.hypothesis}")
    if given.page is not None:
        given.page.write_text(findings.page("What a network has learnt of SQL"), encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
