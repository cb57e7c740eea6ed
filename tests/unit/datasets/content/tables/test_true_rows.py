"""A law: however a table is spelt, a filter or a gate gives the true rows, or refuses.

Nothing is refused for ISO and plain typed data, or once the publisher or a reader has declared the spelling.
``TABLE_SEEDS=1000:3000`` selects other tables.
"""

import os
from random import Random

import pytest

from synod.datasets.checks.queries import Query
from synod.datasets.checks.runner import run_queries
from synod.datasets.content import ContentError
from synod.datasets.content.options import read_options
from synod.datasets.detection import read_table
from synod.datasets.detection.constraints import parse
from synod.datasets.detection.gate import check_constraints
from synod.datasets.detection.violations import Undecided
from tests.unit.datasets.content.tables.spelt_tables import constraints, filters, generate
from tests.unit.datasets.detection.tables import find_violations

pytestmark = [pytest.mark.heavy, pytest.mark.filterwarnings("ignore:.*stays text")]

SEEDS = range(*map(int, os.environ.get("TABLE_SEEDS", "0:40").split(":")))
REFUSED = "refused"


def filtered(data, terms):
    try:
        return data.to_arrow(["n"], terms)["n"].to_pylist()
    except ContentError:
        return REFUSED


def in_sql(terms):
    ((name, relation, value),) = terms
    constant = f"({', '.join(map(repr, value))})" if relation == "in" else repr(value)
    return f"SELECT n FROM data WHERE {name} {'IS NULL' if value is None else f'{relation} {constant}'} ORDER BY n"


def queried(data, terms, options):
    queries = [Query(str(number), in_sql(each)) for number, each in enumerate(terms)]
    checks = run_queries(data, queries, None, examples=None, options=read_options(options)).checks
    for each, check in zip(terms, checks[-len(terms) :], strict=True):
        rows = check.examples["n"].to_pylist() if check.violations else []
        yield str(each), REFUSED if check.result == "undecided" else rows


def gated(rules, violations):
    found = {each.constraint: REFUSED if isinstance(each, Undecided) else list(each.rows) for each in violations}
    return {rule: [] for rule in rules} | found


def answers(data, path, options, terms, rules):
    """Yield each question with its answer, from the version and from the file, by the gates and by the detector."""
    for each in terms:
        yield str(each), filtered(data.with_options(options), each)
    yield from queried(data, terms, options)
    for source in (data, str(path)):
        yield from gated(rules, check_constraints(source, rules, options).violations).items()
        table = read_table(source, options)
        yield from gated(rules, find_violations(table, parse(rules, table.names)).values()).items()


@pytest.mark.parametrize("seed", SEEDS)
def test_a_filter_or_a_gate_gives_the_true_rows_or_refuses(seed, table, tmp_path):
    rng = Random(seed)
    spelt = generate(rng)
    terms, rules = list(filters(spelt, rng)), dict(constraints(spelt, rng))
    truth = {str(each): rows for each, rows in terms} | rules
    questions, path = ([each for each, _ in terms], list(rules)), tmp_path / spelt.name
    data = table(spelt.name, spelt.content)
    for question, answer in answers(data, path, {}, *questions):
        assert answer == truth[question] or (answer == REFUSED and not spelt.is_plain), (question, spelt)
    if spelt.declarations is None:
        return
    published = table(spelt.name, spelt.content, **spelt.declarations)
    found = [(str(each), filtered(published, each)) for each in questions[0]]
    found += gated(rules, check_constraints(published, list(rules)).violations).items()
    # In a workbook or in JSON, only publishing can tell 1.234 as text from 1.234 as a number.
    if spelt.declarations["types"]["a"] != "number_comma" or spelt.name in {"t.csv", "t.parquet"}:
        found += answers(data, path, spelt.declarations, *questions)
    for question, answer in found:
        assert answer == truth[question], (question, spelt)
