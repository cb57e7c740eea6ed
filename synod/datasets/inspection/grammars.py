"""Hypotheses derived from a lark grammar: which characters of a text each rule produced.

Each record is parsed once for all rules. A character belongs to a rule if any parse tree node of that rule covers it,
at any depth.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Literal

import numpy as np

from replica.extras import install_command
from synod.datasets.inspection.errors import InspectionError, MissingLibrary, WrongShape
from synod.datasets.inspection.hypotheses import Hypotheses
from synod.datasets.inspection.records import Array, Block


def rules(
    grammar: str,
    wanted: Iterable[str] | None = None,
    *,
    start: str = "start",
    parser: Literal["lalr", "earley"] = "earley",
    edges: bool = False,
) -> Hypotheses:
    """Create a hypothesis for each rule of a grammar.

    Args:
        grammar: The grammar in lark's notation.
        wanted: The rules to use. Defaults to all.
        start: The start rule.
        parser: ``earley`` accepts any grammar; ``lalr`` is much faster on those that it accepts.
        edges: Also create hypotheses for the first and the last character of each match.
    """
    try:
        import lark
    except ImportError as error:
        raise MissingLibrary(f"a grammar's rules need lark: {install_command('inspection')}") from error
    try:
        parse = lark.Lark(grammar, start=start, parser=parser, propagate_positions=True, maybe_placeholders=False)
    except lark.exceptions.LarkError as error:
        raise InspectionError(f"lark rejected the grammar: {error}") from error
    available = list(
        dict.fromkeys(str(rule.origin.name) for rule in parse.rules if not rule.origin.name.startswith("_"))
    )
    chosen = available if wanted is None else list(wanted)
    if unknown := [name for name in chosen if name not in available]:
        raise InspectionError(f"the grammar has no rules {unknown}; it has {available}")
    kinds = ("", " begins", " ends") if edges else ("",)
    numbers = {name: number * len(kinds) for number, name in enumerate(chosen)}

    def labelled(text: Any) -> Array:
        if not isinstance(text, str):
            raise WrongShape(f"a grammar requires text records, got {type(text).__name__}")
        found = np.zeros((len(text), len(chosen) * len(kinds)), np.uint8)
        try:
            tree = parse.parse(text)
        except lark.exceptions.LarkError as error:
            raise InspectionError(f"the grammar does not allow the record {text[:80]!r}: {error}") from error
        for part in tree.iter_subtrees():
            number = numbers.get(str(part.data))
            if number is None or part.meta.empty:
                continue
            begin, end = part.meta.start_pos, part.meta.end_pos
            found[begin:end, number] = 1
            if edges:
                found[begin, number + 1] = found[end - 1, number + 2] = 1
        return found

    def function(block: Block) -> list[Array]:
        return [labelled(text) for text in block.records]

    names = tuple(f"rule {name}{kind}" for name in chosen for kind in kinds)
    return Hypotheses(names, function, f"rules {chosen} {start} {parser} {edges} {grammar!r}", single=False)
