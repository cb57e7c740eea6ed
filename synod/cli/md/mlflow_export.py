"""`synod md export mlflow URL`."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from replica.extras import MissingExtra, extra
from replica.text.output import json_text, printable
from replica.text.plurals import counted_kinds
from synod.cli.exit_status import FAILED, fail
from synod.cli.md.common import check_source, open_metadata

if TYPE_CHECKING:
    from synod.metadata import Metadata

CLIENT_DEFAULTS: Final = {
    "MLFLOW_DISABLE_TELEMETRY": "true",
    "MLFLOW_SUPPRESS_PRINTING_URL_TO_STDOUT": "true",
    "MLFLOW_LOGGING_LEVEL": "ERROR",
    "MLFLOW_ENABLE_ARTIFACTS_PROGRESS_BAR": "false",
}


def export_to_server(
    url: str,
    *,
    at: int | None,
    artifacts: str | None,
    include: Sequence[str] = (),
    experiments: Sequence[str] = (),
    models: Sequence[str] = (),
    as_json: bool,
    **connection: Any,
) -> None:
    """Copy a store to an MLflow server, and print the report. Exits with a failure if anything has failed."""
    if not re.fullmatch(r"https?://[^/@\s]+(/[^@\s]*)?", url):  # it may hold a password, so no message repeats it
        raise click.UsageError(
            "expected the server's address, such as http://localhost:5000. Give credentials in "
            "MLFLOW_TRACKING_USERNAME and MLFLOW_TRACKING_PASSWORD, or in MLFLOW_TRACKING_TOKEN"
        )
    for name, value in CLIENT_DEFAULTS.items():
        os.environ.setdefault(name, value)
    try:
        with extra("mlflow"):
            from synod.metadata.mlflow.exporter.job import ExportStopped, export_to_mlflow
    except MissingExtra as error:
        fail(str(error), FAILED)
    with open_metadata(as_json=as_json, **connection) as metadata:
        check_source(metadata, "exported")
        _withhold_synod_credentials(metadata, url)
        try:
            report = export_to_mlflow(
                metadata,
                url,
                at=at,
                artifacts=artifacts,
                include=include,
                experiments=experiments,
                models=models,
                progress=_show_progress,
            )
        except ExportStopped as error:
            for line in error.report.moved:  # the next export finds them in place, and would not name them
                click.echo(f"moved: {printable(line)}", err=True)
            fail(printable(str(error)), FAILED)
    if as_json:
        click.echo(json_text(msgspec.to_builtins(report)))
    else:
        for label, counts in (("added", report.added), ("there already", report.there)):
            click.echo(f"{label}: {counted_kinds(counts.items())}")
        sections = {
            "left out": report.left_out,
            "left alone": report.left_alone,
            "moved": report.moved,
            "failed": report.failed,
        }
        for label, lines in sections.items():
            for line in lines:
                click.echo(f"{label}: {printable(line)}")
    if report.failed:
        fail("everything was copied except what is listed as failed. Remove the causes, and export again", FAILED)


def _withhold_synod_credentials(metadata: Metadata, url: str) -> None:
    """Remove the variables from which MLflow's client would send a credential of this store to another server."""
    from replica.client.artifact_roots import RootRecord
    from synod.metadata.mlflow.exporter.credentials import SECRETS, find_synod_secrets
    from synod.metadata.storage.artifact_root import consoles_of

    if not any(map(os.environ.get, SECRETS)):
        return
    store = metadata.store
    record = store.call(lambda inner: metadata._inner(inner).backend.db.artifact_root.recorded()) or RootRecord()
    consoles = {*record.consoles, *consoles_of(record)}
    for name in find_synod_secrets(os.environ, url, store.options.port_options().token, consoles):
        del os.environ[name]
        click.echo(
            f"Warning: {name} holds a credential of this Synod store, so it is not sent. If the server needs one, set "
            "the variable to that server's, and unset MLFLOW_TRACKING_URI",
            err=True,
        )


def _show_progress(stage: str, done: int, total: int) -> None:
    """Update one line on a terminal. A log gets about ten lines for each stage."""
    if total and sys.stderr.isatty():
        click.echo(f"\r{stage}: {done} of {total}", nl=done == total, err=True)
    elif done and (done == total or done % max(1, total // 10) == 0):
        click.echo(f"{stage}: {done} of {total}", err=True)
