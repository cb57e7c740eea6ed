"""Private functions of the last release, written with their successors. Its table of moved names points here."""

from replica.metadata.query.evaluator import compile_condition, compile_filter
from replica.metadata.query.syntax import Condition, Field


def evaluate(node, values):
    return compile_filter(node)(values)


def compare(value, relation, constant):
    return compile_condition(Condition(Field("tag", "any"), relation, constant))(value)


async def register_file(backend, txn, run, record):
    stored = {name: getattr(record, name) for name in ("external_id", "properties", "uri", "digest")}
    return await backend.models.write_output(txn, run, record.name, None, **stored)
