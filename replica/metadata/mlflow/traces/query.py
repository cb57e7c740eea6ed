"""MLflow's filters and orders of traces, compiled to tests, a range of start times and an index term. No I/O."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec

from replica.metadata.mlflow.errors import MlflowError, invalid
from replica.metadata.mlflow.filters import ATTRIBUTE, TEXT, Grammar, parse_order_by
from replica.metadata.mlflow.traces.conventions import is_number, span_field, to_text
from replica.metadata.query.evaluator import compile_condition
from replica.metadata.query.syntax import LISTS, NULLS, NUMERIC, Condition, Field, Order
from replica.metadata.storage.trace_keys import TIME_MS_MAX
from replica.metadata.traces.model import NAME_TAG, SESSION, SOURCE_RUN, Assessment, Span, TraceInfo, parse_json
from replica.metadata.traces.records import is_indexed, term

TIME: Final = Field(ATTRIBUTE, "timestamp_ms")
ID: Final = Field(ATTRIBUTE, "request_id")
DEFAULT_ORDER: Final = [Order(TIME, descending=True), Order(ID)]
LONGEST_FIRST: Final = [Order(Field(ATTRIBUTE, "execution_time_ms"), descending=True), *DEFAULT_ORDER]

_RUN: Final = Field(ATTRIBUTE, "run_id")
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
    """Return the function that reads an attribute, a tag or metadata."""
    entity, key = field.entity, field.key
    if entity == ATTRIBUTE:
        return _ATTRIBUTES[key]
    return (lambda info: info.tags.get(key)) if entity == "tag" else (lambda info: info.metadata.get(key))


class TraceFilter:
    """A conjunction of conditions. Raises `MlflowError`."""

    def __init__(self, conditions: Sequence[Condition]) -> None:
        self.earliest_ms, self.latest_ms = 0, TIME_MS_MAX
        self.ids: list[str] | None = None
        self.term = b""
        """Every match has a start time in that range, one of those ids, and this term."""
        self.span_tests: list[Callable[[Span], bool | None]] = []
        """One span must pass them all."""
        self.session_assessments: dict[str, list[Assessment]] | None = None
        """Assessments that count for all traces of a session. The caller fills it, unless it is None."""
        self._tests: list[Callable[[TraceInfo], bool | None]] = []
        for condition in conditions:
            canonical = condition._replace(field=_canonical(condition.field))
            if canonical.field.entity == "span":
                self.span_tests.append(_span_test(canonical))
            else:
                self._tests.append(self._summary_test(canonical))
                self._narrow(canonical)

    def matches(self, info: TraceInfo) -> bool:
        """Return True if a summary passes all conditions but those on spans."""
        return all(test(info) for test in self._tests)

    def matches_span(self, span: Span) -> bool:
        """Return True if a span passes all conditions on spans."""
        return all(test(span) for test in self.span_tests)

    def _summary_test(self, condition: Condition) -> Callable[[TraceInfo], bool | None]:
        field, operator, value, _ = condition
        if field == _PROMPT:
            if operator != "=" or value.count("/") != 1:
                raise invalid("A filter by prompt has the form prompt = 'NAME/VERSION'.")
            return lambda info: value in info.prompts
        if field == _RUN and operator == "=":
            return lambda info: value in info.runs or value == info.metadata.get(SOURCE_RUN)
        if field.entity == "issue":
            return lambda info: any((each.kind, each.name) == ("issue", value) for each in info.assessments)
        if field.entity in {"feedback", "expectation"}:
            self.session_assessments = {}
            test = _value_test(condition)
            return lambda info: any(map(test, self._assessed_values(info, field))) != (operator == "IS NULL")
        test, read = _compile(condition), getter(field)
        return lambda info: test(read(info))

    def _assessed_values(self, info: TraceInfo, field: Field) -> list[Any]:
        shared = (self.session_assessments or {}).get(info.metadata.get(SESSION, ""), [])
        valid = [each for each in info.assessments + shared if each.valid]
        return [each.value for each in valid if each.kind == field.entity and each.name == field.key]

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


def _span_test(condition: Condition) -> Callable[[Span], bool | None]:
    key, test = condition.field.key, _compile(condition)
    if key in {"name", "type", "status"}:
        return lambda span: test(span_field(span, key))
    if key == "content":
        return lambda span: test(json.dumps(msgspec.to_builtins(span), ensure_ascii=False))
    if not key.startswith("attributes."):
        raise invalid(f"Cannot filter by span.{key[:80]}; available: name, type, status, content, attributes.KEY.")
    name = key.removeprefix("attributes.").strip("`")
    return lambda span: name in span.attributes and test(to_text(span.attribute(name)))
