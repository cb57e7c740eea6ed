"""Parser and type checker of the filter language of `find`.

    properties.acc > 0.9 AND context = 'exp7' AND NOT (name LIKE 'tmp%' OR state IN ('ARCHIVED', 'PURGED'))

``docs/reference/metadata.md`` specifies the language.

The grammar has ten rules and is parsed by recursive descent. A parser library would be this package's only dependency
beyond the client's, and error messages need the position of every token.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, NoReturn

import msgspec

from synod.metadata.model import Scalar
from synod.metadata.model.errors import FilterError
from synod.metadata.query.syntax import Condition, Field, Junction, Node, Not, conditions_in, join

LENGTH_MAX: Final = 10_000
"""Maximum length of a filter in characters."""

DIGITS_MAX: Final = 1000

DEPTH_MAX: Final = 100
"""Maximum nesting of parentheses and NOT."""

ATTRIBUTES: Final[Mapping[str, str]] = {
    "id": "int",
    "type": "str",
    "name": "str",
    "external_id": "str",
    "uri": "str",
    "digest": "str",
    "state": "str",
    "version": "str",
    "error": "str",
    "created": "int",
    "revision": "int",
    "create_time_ms": "int",
    "update_time_ms": "int",
    "context": "str",
    "context_id": "int",
}
"""The built-in fields and their types."""

TIMES: Final[Mapping[str, str]] = {"create_time": "create_time_ms", "update_time": "update_time_ms"}
"""Fields that are compared with dates, and the attributes that store them."""

NAMESPACES: Final = ("properties", "custom", "metrics", "tags", "params")
"""The prefixes of user-defined fields."""

STATISTICS: Final = ("last", "step", "best", "best_step", "min", "min_step", "max", "max_step")
"""The statistics of a metric; the default is ``last``."""

_TOKEN: Final = re.compile(
    r"""(?P<space>\s+)
      | (?P<mark>[(),]|(?<=[\w"`])\.|\.(?!\d))
      | (?P<name>(?<=\.)\w[\w/@:-]*)
      | (?P<number>[+-]?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d+)?(?![\w.]))
      | (?P<text>'(?:[^']|'')*')
      | (?P<quoted>"(?:[^"]|"")+"|`(?:[^`]|``)+`)
      | (?P<relation><=|>=|!=|<>|==|=|<|>)
      | (?P<word>[^\W\d]\w*)
    """,
    re.VERBOSE,
)

_PREFIX: Final = re.compile(rf"\b({'|'.join(NAMESPACES)})\.")
_OPERATOR: Final = re.compile(r"[=<>]|!=|\s(?:NOT|IN|I?LIKE|IS|AND|OR)\b", re.IGNORECASE)

_KEYWORDS: Final = frozenset({"AND", "OR", "NOT", "IN", "LIKE", "IS", "NULL", "TRUE", "FALSE"})


class _Token(msgspec.Struct, frozen=True):
    kind: str
    text: str
    position: int


def parse(source: str) -> Node | None:
    """Parse a filter; an empty one gives None. Raises `FilterError`."""
    if not isinstance(source, str):
        raise FilterError(f"a filter must be a string, not {type(source).__name__}", str(source), 0)
    if len(source) > LENGTH_MAX:
        raise FilterError(f"a filter may have at most {LENGTH_MAX} characters, not {len(source)}", source[:40] + "…", 0)
    if not source.strip():
        return None
    return _Parser(source).parse()


def add_conditions(source: str, conditions: Iterable[str]) -> str:
    """Return a filter that also requires some conditions. Raises `FilterError` if ``source`` does not parse."""
    node = parse(source)
    if node is None:
        return " AND ".join(conditions)
    has_alternatives = isinstance(node, Junction) and node.operator == "OR"
    return " AND ".join([f"({source})" if has_alternatives else source, *conditions])


def quote_text(text: str) -> str:
    """Return a string as a constant of a filter."""
    return "'" + text.replace("'", "''") + "'"


def is_plain_text(source: str) -> bool:
    """Return True for words that are not even an attempt at a filter."""
    first, *others = source.split() or [""]
    if not first or _PREFIX.search(source) or re.search(r"[=<>]|\sNULL\b", source, re.IGNORECASE):
        return False
    begins_filter = unquote(first.lstrip("(")) in {*ATTRIBUTES, *TIMES, "NOT", "not", ""}
    return not (begins_filter and others and _OPERATOR.search(source)) and any(each.isalnum() for each in source)


def name_search(words: str) -> str:
    """Return the filter for the names that contain every word, in any case."""
    patterns = [re.sub(r"[%_\\]", r"\\\g<0>", word) for word in words.split()]
    return " AND ".join("name ILIKE " + quote_text(f"%{pattern}%") for pattern in patterns)


def _quoting_hint(source: str, position: int) -> str:
    """Return advice for an error inside a name that needs quotes, or an empty string."""
    prefixes = list(_PREFIX.finditer(source, 0, position))
    operator = _OPERATOR.search(source, prefixes[-1].end()) if prefixes else None
    if operator is None or operator.start() <= position:
        return ""
    namespace, name = prefixes[-1][1], source[prefixes[-1].end() : operator.start()].strip()
    if name.startswith(('"', "`")):
        return ""
    metric, _, statistic = name.rpartition(".")
    if namespace == "metrics" and statistic in STATISTICS:
        spelling = f"{quote(metric)}.{statistic}"
    else:
        spelling = quote(name.strip("'"))
    return f" (if this is one name, put it in double quotes: {namespace}.{spelling})"


class _Parser:
    def __init__(self, source: str) -> None:
        self._source = source
        self._tokens = list(_tokens(source))
        self._at = 0
        self._depth = 0

    def parse(self) -> Node:
        found = self._junction()
        if self._current.kind != "end":
            self._fail("AND, OR or the end of the filter was expected")
        return found

    @property
    def _current(self) -> _Token:
        return self._tokens[self._at]

    def _take(self, *texts: str, kind: str = "word") -> bool:
        token = self._current
        if token.kind == kind and (token.text.upper() if kind == "word" else token.text) in texts:
            self._at += 1
            return True
        return False

    def _fail(self, expected: str) -> NoReturn:
        token = self._current
        found = "the filter ends" if token.kind == "end" else f"found {token.text!r}"
        hint = _quoting_hint(self._source, token.position)
        raise FilterError(f"{expected}, but {found}{hint}", self._source, token.position)

    def _junction(self, operator: str = "OR") -> Node:
        operands: list[Node] = []
        while not operands or self._take(operator):
            operands.append(self._junction("AND") if operator == "OR" else self._not())
        return join(operator, operands)

    def _not(self) -> Node:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise FilterError(f"nested more than {DEPTH_MAX} deep", self._source, self._current.position)
        try:
            if self._take("NOT"):
                return Not(self._not())
            if self._take("(", kind="mark"):
                found = self._junction()
                if not self._take(")", kind="mark"):
                    self._fail("a closing parenthesis was expected")
                return found
            return self._predicate()
        finally:
            self._depth -= 1

    def _predicate(self) -> Node:
        field = self._field()
        token = self._current
        if token.kind == "relation":
            self._at += 1
            relation = {"<>": "!=", "==": "="}.get(token.text, token.text)
            return Condition(field, relation, self._constant(), token.position)
        if self._take("IS"):
            operator = "IS NOT NULL" if self._take("NOT") else "IS NULL"
            if not self._take("NULL"):
                self._fail("NULL was expected")
            return Condition(field, operator, None, token.position)
        negation = "NOT " if self._take("NOT") else ""
        if self._take("IN"):
            return Condition(field, negation + "IN", self._constants(), token.position)
        ignores_case = self._take("ILIKE")
        if not ignores_case and not self._take("LIKE"):
            self._fail("a comparison, IN, LIKE or IS was expected")
        at, pattern = self._current, self._constant()
        if not isinstance(pattern, str):
            raise FilterError("LIKE takes text in single quotes", self._source, at.position)
        if ignores_case:
            condition = Condition(field, "ILIKE", pattern, token.position)
            return Not(condition) if negation else condition
        return Condition(field, negation + "LIKE", pattern, token.position)

    def _name(self, *, keyword: bool = False) -> str:
        token = self._current
        is_reserved = token.kind == "word" and token.text.upper() in _KEYWORDS and not keyword
        if token.kind not in {"quoted", "name", "word"} or is_reserved:
            self._fail("the name of a field was expected")
        self._at += 1
        return unquote(token.text)

    def _field(self) -> Field:
        position = self._current.position
        name = self._name()
        if self._take(".", kind="mark"):
            if name not in NAMESPACES:
                known = ", ".join(f"{each}." for each in NAMESPACES)
                raise FilterError(f"unknown prefix {name}. (available: {known})", self._source, position)
            inner = self._name()
            if name != "metrics":
                while self._take(".", kind="mark"):
                    inner += "." + self._name(keyword=True)
                return Field(name, inner, "", position)
            if not self._take(".", kind="mark"):
                return Field(name, inner, "last", position)
            if self._current.text not in STATISTICS:
                self._fail(f"a metric has {', '.join(STATISTICS)}; one of these was expected")
            self._at += 1
            return Field(name, inner, self._tokens[self._at - 1].text, position)
        if name not in ATTRIBUTES and name not in TIMES:
            known = ", ".join(ATTRIBUTES)
            spaces = ", ".join(f"{each}.NAME" for each in NAMESPACES)
            hint = f"no field is called {name!r}; available: {spaces}, {', '.join(TIMES)}, {known}"
            raise FilterError(hint, self._source, position)
        return Field("", name, "", position)

    def _constants(self) -> tuple[Scalar, ...]:
        if not self._take("(", kind="mark"):
            self._fail("an opening parenthesis was expected after IN")
        found = [self._constant()]
        while self._take(",", kind="mark"):
            found.append(self._constant())
        if not self._take(")", kind="mark"):
            self._fail("a comma or a closing parenthesis was expected")
        return tuple(found)

    def _constant(self) -> Scalar:
        token = self._current
        if token.kind == "number":
            if len(token.text) > DIGITS_MAX:
                raise FilterError(f"a number has at most {DIGITS_MAX} digits", self._source, token.position)
            self._at += 1
            return float(token.text) if set(token.text) & set(".eE") else int(token.text)
        if token.kind == "text":
            self._at += 1
            return token.text[1:-1].replace("''", "'")
        if self._take("TRUE"):
            return True
        if token.kind == "word" and token.text.upper() == "NULL":
            self._fail("NULL cannot be compared: use IS NULL or IS NOT NULL")
        if not self._take("FALSE"):
            self._fail("a number, TRUE, FALSE or text in single quotes was expected")
        return False


def quote(name: str) -> str:
    """Return a name as a filter must spell it: in double quotes, unless it is a plain word."""
    plain = re.fullmatch(r"[^\W\d]\w*", name) and name.upper() not in _KEYWORDS
    return name if plain else '"' + name.replace('"', '""') + '"'


def unquote(name: str) -> str:
    """Strip the double quotes or backticks around a name."""
    quote = name[:1]
    if len(name) > 2 and quote in '"`' and name[-1] == quote:
        return name[1:-1].replace(2 * quote, quote)
    return name


def _tokens(source: str) -> Iterator[_Token]:
    position = 0
    while position < len(source):
        match = _TOKEN.match(source, position)
        if match is None:
            raise FilterError(f"unexpected {source[position]!r}{_quoting_hint(source, position)}", source, position)
        kind = match.lastgroup
        assert kind is not None
        if kind != "space":
            yield _Token(kind, match.group(), position)
        position = match.end()
    yield _Token("end", "", position)


def check_types(node: Node | None, source: str, types: Callable[[Field], str | None]) -> None:
    """Raise `FilterError` if a constant does not match its field's type. ``types`` returns None for any type."""
    for each in conditions_in(node):
        kind = types(each.field)
        if kind is None or kind == "json":  # a list may hold anything
            continue
        if not all(_fits(kind, value) for value in each.constants) or (
            each.operator.endswith("LIKE") and kind != "str"
        ):
            raise FilterError(f"{each.field} is {kind}, which does not match this comparison", source, each.position)


def _fits(kind: str, value: Scalar) -> bool:
    if kind == "bool":
        return isinstance(value, bool)
    if kind == "str":
        return isinstance(value, str)
    return isinstance(value, int | float) and not isinstance(value, bool)
