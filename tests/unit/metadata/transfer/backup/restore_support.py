"""The helpers that `test_restore` shares with other tests."""

from msgspec.structs import replace

from synod.metadata.transfer import export, import_records
from synod.metadata.transfer.records import ObjectRecord


def call(md, function):
    return md.store.call(lambda store: function(md._inner(store)))


def records_of(md, *, as_released=False):
    """Export a store; ``as_released`` leaves out what the exports of 0.4.0 lack."""

    async def read(inner):
        return [record async for record in export(inner)]

    def strip(record):
        is_object = as_released and isinstance(record, ObjectRecord)
        return replace(record, uid="", attempts=[], is_updated=False, former_names=[]) if is_object else record

    return list(map(strip, call(md, read)))


def add(md, records, **options):
    return call(md, lambda inner: import_records(inner, records, **options))


def move(source, target, directory):
    return target.restore(directory, snapshot=source.backup(directory).snapshot).imported


def curve(md, run):
    return [point.value for point in md.metric(run, "loss")]
