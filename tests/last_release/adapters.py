"""Private functions of the last release, written with their successors. Its table of moved names points here."""

from replica.metadata.query.evaluator import compile_condition, compile_filter
from replica.metadata.query.syntax import Condition, Field
from replica.metadata.traces.model import Trace


def evaluate(node, values):
    return compile_filter(node)(values)


def compare(value, relation, constant):
    return compile_condition(Condition(Field("tag", "any"), relation, constant))(value)


async def register_file(backend, txn, run, record):
    stored = {name: getattr(record, name) for name in ("external_id", "properties", "uri", "digest")}
    return await backend.models.write_output(txn, run, record.name, None, **stored)


def run_id_of(run):
    return run.mlflow_id


async def read_traces(traces, revision):
    """Yield the whole traces of a `TraceStore`, each with the native id of its experiment."""
    async for page in traces.table.pages(revision, None):
        for record in page:
            directory = traces.files.upload_directory(record)
            uploads = {name: traces.files.read(f"{directory}/{name}") for name in traces.files.list_uploads(record)}
            yield record.experiment, Trace(record.info, await traces.spans(record), uploads)
