"""A small SQL grammar and a random query generator for it.

Each rule lists its alternatives; a name in braces refers to another rule, and everything else is literal. Alternatives
are sampled uniformly, except that the first becomes more likely with depth, so that generation terminates.
"""

from __future__ import annotations

import random
import re

RULES: dict[str, tuple[str, ...]] = {
    "query": ("SELECT {columns} FROM {table}{where}{order}{limit}",),
    "columns": ("{column}", "{function}", "{column},{columns}"),
    "function": ("MAX({column})", "COUNT({column})", "AVG({column})"),
    "column": ("age", "name", "city", "price", "day"),
    "table": ("users", "orders", "items", "shops"),
    "where": ("", "", " WHERE {condition}"),
    "condition": ("{comparison}", "{comparison} AND {condition}", "{comparison} OR {condition}"),
    "comparison": ("{column}{operator}{value}",),
    "operator": ("=", "<", ">"),
    "value": ("{number}", "'{word}'"),
    "number": ("{digit}", "{digit}{number}"),
    "digit": tuple("0123456789"),
    "word": ("red", "blue", "rome", "oslo"),
    "order": ("", "", " ORDER BY {column}{direction}"),
    "direction": ("", " DESC"),
    "limit": ("", "", " LIMIT {number}"),
}

START = "query"
_PARTS = re.compile(r"\{(\w+)\}")


def draw(rng: random.Random, rule: str = START, depth: int = 0) -> str:
    """Generate one random expansion of a rule."""
    alternatives = RULES[rule]
    chosen = alternatives[0] if rng.random() < depth / 12 else rng.choice(alternatives)
    return _PARTS.sub(lambda found: draw(rng, found[1], depth + 1), chosen)


def queries(count: int, *, seed: int = 0) -> list[str]:
    """Generate ``count`` distinct queries, deterministically for a seed."""
    rng = random.Random(seed)
    found: dict[str, None] = {}
    while len(found) < count:
        found[draw(rng)] = None
    return list(found)


def lark_grammar() -> str:
    """Return the grammar in lark's notation."""
    lines = []
    for rule, alternatives in RULES.items():
        written = []
        for alternative in alternatives:
            # Literals are at even indices, rule names at odd ones.
            parts = _PARTS.split(alternative)
            written.append(" ".join(part if place % 2 else f'"{part}"' for place, part in enumerate(parts) if part))
        lines.append(f"{rule}: " + " | ".join(written))
    return "\n".join(lines)
