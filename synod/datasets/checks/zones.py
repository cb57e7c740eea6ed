"""The time zone in which a query reads a date or a time that has none. The machine's never counts."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from synod.datasets.checks.relations import Relation
from synod.datasets.checks.syntax import Syntax
from synod.datasets.content import Undecidable
from synod.datasets.content.tables.text_values import INSTANTS, find_offsets, survey_constant
from synod.datasets.content.tables.values import is_text, value_type


def choose_zone(syntax: Syntax, tables: Iterable[Relation]) -> str:
    """Return the zone of the times that a query names, or UTC if they have none or several.

    Raises:
        Undecidable: they have several, and the query has a constant that depends on the choice.
    """
    zones = {_name(zone) for each in tables for zone in _zones(syntax, each)}
    if len(zones) == 1:
        return zones.pop()
    for text in sorted(syntax.texts) if zones else ():
        if (survey := survey_constant(text)).kind == INSTANTS and survey.has_local_times:
            raise Undecidable(
                f"its times are in several zones, so {text!r} may mean several times. Give it an offset, as in "
                f"'{text[: len('YYYY-MM-DD')]} 00:00:00+01:00'"
            )
    return "UTC"


def _zones(syntax: Syntax, relation: Relation) -> Iterator[str]:
    for name in relation.named(syntax.names):
        kind = relation.schema.field(name).type
        if zone := getattr(kind, "tz", None):
            yield str(zone)
        elif is_text(value_type(kind)) and not relation.column_type(name).is_declared:
            yield from find_offsets(relation.column(name))


def _name(zone: str) -> str:
    if zone[0] not in "+-":
        return zone
    if not zone.endswith(":00"):
        return f"GMT{zone}"
    # DuckDB 1.2 knows only the offsets that have a name, whose sign is reversed.
    return f"Etc/GMT{-int(zone[:3]):+}" if int(zone[:3]) else "UTC"
