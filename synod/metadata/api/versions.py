"""The top-level functions of `synod` that publish and find versions."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from synod.metadata.api.connection import Connection
from synod.metadata.api.logged_run import LoggedVersion
from synod.metadata.model import PURGED, Artifact, AssetKind, Bump, Ref
from synod.metadata.model.errors import InvalidValue, logger
from synod.metadata.objects.input_records import enclosing_run
from synod.metadata.storage.database import PREFIX
from synod.metadata.sync import Metadata


def get_version(
    version: Ref,
    *,
    endpoints: str | None = None,
    storage_options: Mapping[str, Any] | None = None,
    prefix: str = PREFIX,
) -> LoggedVersion:
    """Return a version of a model or a data set.

    Args:
        version: ``"classifier@production"``, ``"classifier@2"``, ``"classifier"`` (the latest), or its id.
        endpoints: as for `connect`.

    Raises:
        NotFound: nothing has that name.
        InvalidValue: it names something other than a version.

    Examples:
        >>> version = synod.get_version("classifier@2")
        >>> version.run.name, version.step, version.metrics
        ('trained', 2, {'loss': 0.5})
    """
    connection = Connection.to(endpoints, prefix)
    found = connection.call(lambda md: md.lookup(version) if isinstance(version, str) else md.get(version))
    if not (isinstance(found, Artifact) and found.asset):
        raise InvalidValue(f"{found.label} is not a version of a model or a data set")
    return LoggedVersion._of(found, connection, storage_options)


def versions(
    name: str,
    *,
    order_by: str | None = None,
    endpoints: str | None = None,
    storage_options: Mapping[str, Any] | None = None,
    prefix: str = PREFIX,
) -> list[LoggedVersion]:
    """Return the versions of a model or a data set, without purged ones. By default the oldest is first.

    Args:
        order_by: for a model, ``metrics.NAME``, ``run.metrics.NAME`` (the last value in each one's run), ``step`` or
            ``version``; descending after ``-``. Versions without the metric come last, with a warning.
        endpoints: as for `connect`.

    Raises:
        NotFound: nothing has that name.
        InvalidValue: no version has the metric to order by, or an order is given for a data set.

    Examples:
        >>> [version.name for version in synod.versions("classifier", order_by="metrics.loss")]
        ['classifier@2', 'classifier@1']
    """

    def read(metadata: Metadata) -> list[Artifact]:
        if (kind := metadata.asset(name).kind) == "model":
            return metadata.model_versions(name, order_by=order_by)
        if order_by is not None:
            raise InvalidValue(f"order_by= sorts the versions of a model, and {name!r} is a {kind}")
        return [each for each in metadata.versions(name) if each.state != PURGED]

    connection = Connection.to(endpoints, prefix)
    return [LoggedVersion._of(each, connection, storage_options) for each in connection.call(read)]


def publish(
    name: str,
    data: Any = None,
    *,
    kind: AssetKind = "dataset",
    of: Iterable[Ref] = (),
    key: str | Iterable[str] | None = None,
    options: Mapping[str, Any] | None = None,
    copy: bool | None = None,
    unique: bool = True,
    inherit: bool | None = None,
    add: bool = False,
    bump: Bump = "revision",
    properties: Mapping[str, Any] | None = None,
    endpoints: str | None = None,
    storage_options: Mapping[str, Any] | None = None,
    prefix: str = PREFIX,
) -> LoggedVersion:
    """Publish the next version of a data set. Inside a run, it is an output of that run. It needs the extra ``data``.

    Args:
        data: a pandas or Polars frame, an Arrow table, a dict of columns, or the path or URI of a file or directory.
        kind: also ``"annotation"`` or ``"split"`` of a data set, or a ``"package"`` of versions, which has no data.
        of: the versions that it depends on.
        key: the columns that identify a row.
        options: how to read the files as a table, such as ``{"header": False}``.
        copy: False points at a file or directory, which then must not change. By default local files are copied.
        unique, inherit, add: as for `Metadata.draft`.
        bump: the part of the number ``schema.revision.patch`` that rises.
        endpoints: as for `connect`; inside a run, by default the run's own store and prefix.

    Raises:
        InvalidValue: the name belongs to another kind, or the data is missing.
        synod.ContentError: the data cannot be read or written. Nothing was published.

    Examples:
        >>> with synod.start_run("prepare"):
        ...     prices = synod.publish("prices", {"price": [10, 20]})
        >>> prices.name, prices.run.name, prices.open().to_arrow().num_rows
        ('prices@1.0.0', 'prepare', 2)
    """
    if (data is None) != (kind == "package"):
        raise InvalidValue("a package has only the versions in of=, and every other kind needs data")
    run = enclosing_run()
    if run is not None and run.url and endpoints is None:
        endpoints, prefix = run.url, run.prefix if prefix == PREFIX else prefix
    connection = Connection.to(endpoints, prefix)
    reading: dict[str, Any] = {"key": key, "options": options, "copy": copy, "unique": unique, "inherit": inherit}

    def write(metadata: Metadata) -> Artifact:
        if kind == "package":
            return metadata.package(name, of, bump=bump, properties=properties)
        return metadata.draft(
            kind,
            name,
            of=of,
            data=data,
            properties=properties,
            storage_options=storage_options,
            add=add,
            publish=bump,
            **reading,
        )

    version = connection.call(write)
    if run is not None and (run.url, run.prefix) == (connection.url, connection.prefix):
        if run.id:
            connection.call(lambda metadata: metadata.put_output(run.id, version))
        else:
            logger.warning("%s is published, but is no output of its run, which is not in the store yet", version.name)
    return LoggedVersion._of(version, connection, storage_options)
