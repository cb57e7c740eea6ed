"""MLflow's filters and orders of traces, compiled to checks, a range of start times and an index term. No I/O."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from synod.metadata.mlflow.api.errors import MlflowError, invalid
from synod.metadata.mlflow.api.filters import ATTRIBUTE, TEXT, Grammar, parse_order_by
from synod.metadata.mlflow.api.traces.conventions import is_number, to_text
from synod.metadata.query.evaluator import compile_condition
from synod.metadata.query.syntax import LISTS, NULLS, NUMERIC, Condition, Field, Order
from synod.metadata.storage.trace_keys import TIME_MS_MAX, position
from synod.metadata.traces.model import NAME_TAG, SESSION, SOURCE_RUN, Assessment, Span, TraceInfo, parse_json
from synod.metadata.traces.records import is_indexed, term

TIME: Final = Field(ATTRIBUTE, "timestamp_ms")
ID: Final = Field(ATTRIBUTE, "request_id")
EXPERIMENT_ID: Final = Field(ATTRIBUTE, "experiment_id")
DEFAULT_ORDER: Final = [Order(TIME, descending=True), Order(ID)]
LONGEST_FIRST: Final = [Order(Field(ATTRIBUTE, "execution_time_ms"), descending=True), *DEFAULT_ORDER]

SPAN_LABELS: Final = ("name", "type", "status")
"""The fields of a span that can be tested without its content."""

_RUN: Final = Field(ATTRIBUTE, "run_id")
_RUNS: Final = Field("runs", "")
_PROMPT: Final = Field(ATTRIBUTE, "prompt")
_STATUS: Final = Field(ATTRIBUTE, "status")
_NAME: Final = Field("tag", NAME_TAG)
_SYNONYMS: Final = {
    Field(ATTRIBUTE, "name"): _NAME,
    Field(ATTRIBUTE, "text"): Field("span", "content"),
    Field("metadata", SOURCE_RUN): _RUN,
    Field("tag", "mlflow.linkedPrompts"): _PROMPT,
}
_ATTRIBUTES: Final[Mapping[str, Callable[[TraceInfo], Any]]] = {
    "request_id": lambda info: info.trace_id,
    "timestamp_ms": lambda info: info.time_ms,
    "execution_time_ms": lambda info: info.duration_ms,
    "end_time_ms": lambda info: info.time_ms + (info.duration_ms or 0),
    "status": lambda info: info.state,
    "client_request_id": lambda info: info.client_request_id,
    "run_id": lambda info: info.metadata.get(SOURCE_RUN),
}
_TEXT: Final = TEXT | {"RLIKE"}

GRAMMAR: Final = Grammar(
    operators={
        **{f"attribute.{key}": NUMERIC if key.endswith("_ms") else _TEXT | LISTS for key in (*_ATTRIBUTES, "name")},
        "attribute.prompt": frozenset({"="}),
        "attribute.text": frozenset({"LIKE", "ILIKE"}),
        "tag": _TEXT | NULLS | LISTS,
        "metadata": _TEXT | NULLS,
        "span": _TEXT | LISTS,
        "feedback": _TEXT | NULLS | NUMERIC,
        "expectation": _TEXT | NULLS | NUMERIC,
        "issue.id": frozenset({"="}),
    },
    orders=frozenset({"tag", "metadata", *(f"attribute.{key}" for key in (*_ATTRIBUTES, "name", "experiment_id"))}),
    aliases={name: f"{name}_ms" for name in ("timestamp", "execution_time", "end_time")},
    entities={
        **dict.fromkeys(("attribute", "attributes", "trace"), ATTRIBUTE),
        **{name: name for name in ("tag", "metadata", "span", "feedback", "expectation", "issue")},
        "tags": "tag",
        "request_metadata": "metadata",
    },
)


def parse_orders(clauses: Sequence[str]) -> list[Order]:
    """Parse ``order_by``, and complete it to a total order. Raises `MlflowError`."""
    orders = [each._replace(field=_canonical(each.field)) for each in parse_order_by(clauses, GRAMMAR)]
    fields = {each.field for each in orders}
    if len(fields) < len(orders) or _PROMPT in fields:
        raise invalid("order_by must name each field once, and cannot name the linked prompts.")
    return orders + [each for each in DEFAULT_ORDER if each.field not in fields]


def getter(field: Field) -> Callable[[TraceInfo], Any]:
    """Return the function that reads the field of an order or of a `Check`."""
    entity, key = field.entity, field.key
    if field == _PROMPT:
        return lambda info: _unwrap(info.prompts)
    if field == _RUNS:
        return lambda info: _unwrap([each for each in (*info.runs, info.metadata.get(SOURCE_RUN)) if each is not None])
    if entity == "issue":
        return lambda info: _unwrap([each.name for each in info.assessments if each.kind == "issue"])
    if entity in {"feedback", "expectation"}:  # as JSON, which alone holds any value
        return lambda info: json.dumps([info.metadata.get(SESSION, ""), _assessed_values(info.assessments, field)])
    if entity == ATTRIBUTE:
        return _ATTRIBUTES[key]
    return (lambda info: info.tags.get(key)) if entity == "tag" else (lambda info: info.metadata.get(key))


def span_content(span: Span) -> str:
    """Return the text that ``span.content`` tests, from which the span can be decoded."""
    return json.dumps(msgspec.to_builtins(span), ensure_ascii=False)


def span_value(content: str, field: Field) -> str | None:
    """Return a field other than `SPAN_LABELS`, given a `span_content`."""
    if field.key == "content":
        return content
    name, span = field.key.removeprefix("attributes.").strip("`"), msgspec.json.decode(content, type=Span)
    return to_text(span.attribute(name)) if name in span.attributes else None


class Check(NamedTuple):
    """The test of one field's value."""

    field: Field
    test: Callable[[Any], bool | None]
    condition: Condition | None = None
    """What the test evaluates, if the evaluator of filters can."""


class TraceFilter:
    """A conjunction of conditions. Raises `MlflowError`."""

    def __init__(self, conditions: Sequence[Condition]) -> None:
        self.earliest_ms, self.latest_ms = 0, TIME_MS_MAX
        self.ids: list[str] | None = None
        self.term = b""
        """Every match has a start time in that range, one of those ids, and this term."""
        self.checks: list[Check] = []
        self.span_checks: list[Check] = []
        """One span must pass them all."""
        self.session_assessments: dict[str, list[Assessment]] | None = None
        """Assessments that count for all traces of a session. The caller fills it, unless it is None."""
        for condition in conditions:
            canonical = condition._replace(field=_canonical(condition.field))
            if canonical.field.entity == "span":
                self.span_checks.append(_span_check(canonical))
            else:
                self.checks.append(self._summary_check(canonical))
                self._narrow(canonical)
        self._tests = [(getter(each.field), each.test) for each in self.checks]

    @property
    def positions(self) -> tuple[bytes, bytes]:
        """The range of the positions of all matches."""
        return position(self.latest_ms), position(self.earliest_ms - 1)

    def matches(self, info: TraceInfo) -> bool:
        """Return True if a summary passes all conditions but those on spans."""
        return all(test(read(info)) for read, test in self._tests)

    def _summary_check(self, condition: Condition) -> Check:
        field, operator, value, _ = condition
        if field == _PROMPT and (operator != "=" or value.count("/") != 1):
            raise invalid("A filter by prompt has the form prompt = 'NAME/VERSION'.")
        if field.entity in {"feedback", "expectation"}:
            self.session_assessments = {}
            return Check(field, partial(self._test_assessments, condition, _value_test(condition)))
        test = _compile(condition)
        return Check(
            _RUNS if (field, operator) == (_RUN, "=") else field,
            lambda found: any(map(test, found)) if isinstance(found, list) else test(found),
            None if operator == "RLIKE" else condition,
        )

    def _test_assessments(self, condition: Condition, test: Callable[[Any], bool | None], encoded: str) -> bool:
        session, values = json.loads(encoded)
        values += _assessed_values((self.session_assessments or {}).get(session, []), condition.field)
        return any(map(test, values)) != (condition.operator == "IS NULL")

    def _narrow(self, condition: Condition) -> None:
        field, operator, value, _ = condition
        if field == TIME:
            time_ms = math.floor(max(-1, min(value, TIME_MS_MAX + 1)))
            if operator in {"=", ">", ">="}:
                self.earliest_ms = max(self.earliest_ms, time_ms)
            if operator in {"=", "<", "<="}:
                self.latest_ms = min(self.latest_ms, time_ms)
        elif field == ID and operator in {"=", "IN"}:
            self.ids = sorted(set(condition.constants))
        elif operator == "=":
            if field == _NAME or (field, value) == (_STATUS, "ERROR"):  # these select the most
                self.term = self.term or term(field.entity, field.key, value)
            elif field in {_RUN, _PROMPT, Field(ATTRIBUTE, "client_request_id")} or (
                field.entity in {"tag", "metadata"} and is_indexed(field.key)
            ):
                self.term = term(field.entity, field.key, value)


def _canonical(field: Field) -> Field:
    return _SYNONYMS.get(field, field)


def _compile(condition: Condition) -> Callable[[Any], bool | None]:
    if condition.operator != "RLIKE":
        return compile_condition(condition)
    try:
        import re2  # linear in the text, whatever the pattern
    except ImportError:
        raise MlflowError("NOT_IMPLEMENTED", "RLIKE needs Synod's extra 'traces' on the server.") from None
    options = re2.Options()
    options.log_errors = False
    try:
        pattern = re2.compile(condition.value, options)
    except re2.error:
        raise invalid(f"{condition.value[:80]!r} is not a regular expression in RE2's syntax.") from None
    return lambda text: text is not None and pattern.search(text) is not None


def _value_test(condition: Condition) -> Callable[[Any], bool | None]:
    """Return the test of an assessment's value. A quoted constant also equals the number or boolean that it spells."""
    operator, constant = condition.operator, condition.value
    if operator in NULLS:
        return lambda _: True
    if operator in {"=", "!="}:
        number = parse_json(constant)
        return lambda value: (
            (value == number if is_number(value) and is_number(number) else to_text(value) == to_text(constant))
            == (operator == "=")
        )
    test = _compile(condition)
    if operator in NUMERIC:
        return lambda value: is_number(value) and test(value)
    return lambda value: test(to_text(value))


def _span_check(condition: Condition) -> Check:
    key = condition.field.key
    if key not in {*SPAN_LABELS, "content"} and not key.startswith("attributes."):
        raise invalid(f"Cannot filter by span.{key[:80]}; available: name, type, status, content, attributes.KEY.")
    return Check(condition.field, _compile(condition), None if condition.operator == "RLIKE" else condition)


def _assessed_values(assessments: Sequence[Assessment], field: Field) -> list[Any]:
    return [each.value for each in assessments if each.valid and (each.kind, each.name) == (field.entity, field.key)]


def _unwrap(values: list[str]) -> list[str] | str | None:
    """Return None or a single value in place of its list, because an index cannot narrow by lists."""
    return values if len(values) > 1 else next(iter(values), None)
