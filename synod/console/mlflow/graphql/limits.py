"""Limits on a GraphQL query. They are checked before validation, whose time is quadratic in the number of fields."""

from __future__ import annotations

from collections import Counter
from typing import Final

from graphql import (
    DocumentNode,
    ExecutableDefinitionNode,
    FieldNode,
    FragmentDefinitionNode,
    FragmentSpreadNode,
    GraphQLError,
    InlineFragmentNode,
    Lexer,
    OperationDefinitionNode,
    SelectionSetNode,
    Source,
    TokenKind,
    parse,
)

TOKENS_MAX: Final = 2000
ALIAS_CHARACTERS_MAX: Final = 64
"""A response repeats an alias for each item of a list."""

DEPTH_MAX: Final = 12
"""Of fields, fragments and values. The deepest field of the schema is at level 6."""

COUNTS_MAX: Final = {"fields": 300, "root fields": 10, "aliases": 10, "fragments": 30}
"""With fragments expanded. The web UI's largest query has about 85 fields."""

_TOO_DEEP: Final = f"A query may be nested at most {DEPTH_MAX} levels deep."


def parse_query(text: str) -> DocumentNode:
    """Parse a query that is within the limits. Raises `GraphQLError`."""
    _check_tokens(text)
    document = parse(text, no_location=True)
    fragments = {each.name.value: each for each in document.definitions if isinstance(each, FragmentDefinitionNode)}
    counts: Counter[str] = Counter()
    expanded: set[int] = set()

    def count(what: str) -> None:
        counts[what] += 1
        if counts[what] > COUNTS_MAX[what]:
            raise GraphQLError(f"A query may have at most {COUNTS_MAX[what]} {what}. Split it.")

    def expand(selections: SelectionSetNode, depth: int, *, is_root: bool) -> None:
        if depth > DEPTH_MAX:
            raise GraphQLError(_TOO_DEEP)
        expanded.add(id(selections))
        for node in selections.selections:
            count("fields" if isinstance(node, FieldNode) else "fragments")
            if isinstance(node, FieldNode):
                if is_root:
                    count("root fields")
                if node.alias:
                    count("aliases")
                    _check_alias(node.alias.value)
                if node.selection_set:
                    expand(node.selection_set, depth + 1, is_root=False)
            elif isinstance(node, InlineFragmentNode):
                expand(node.selection_set, depth + 1, is_root=is_root)
            elif isinstance(node, FragmentSpreadNode) and node.name.value in fragments:
                expand(fragments[node.name.value].selection_set, depth + 1, is_root=is_root)

    for definition in document.definitions:
        if isinstance(definition, OperationDefinitionNode):
            expand(definition.selection_set, 1, is_root=True)
    for definition in document.definitions:
        if not isinstance(definition, ExecutableDefinitionNode) or id(definition.selection_set) not in expanded:
            raise GraphQLError("A query may define only operations and the fragments that they use.")
    return document


def _check_tokens(text: str) -> None:
    """Bound the parser's time and its recursion."""
    lexer, depth = Lexer(Source(text)), 0
    for _ in range(TOKENS_MAX + 1):
        if (kind := lexer.advance().kind) is TokenKind.EOF:
            return
        depth += (kind in {TokenKind.BRACE_L, TokenKind.BRACKET_L}) - (kind in {TokenKind.BRACE_R, TokenKind.BRACKET_R})
        if depth > DEPTH_MAX:
            raise GraphQLError(_TOO_DEEP)
    raise GraphQLError(f"A query may have at most {TOKENS_MAX} tokens. Split it.")


def _check_alias(alias: str) -> None:
    if len(alias) > ALIAS_CHARACTERS_MAX:
        raise GraphQLError(f"An alias may have at most {ALIAS_CHARACTERS_MAX} characters.")
