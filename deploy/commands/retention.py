"""`synod retention`: turns automatic compaction on or off, by a policy in the replicated state."""

from __future__ import annotations

import click

from deploy.administration import admin
from deploy.commands.options import ClusterTarget, cli_errors, target_options
from replica.kv.retention import DEFAULT_KEEP_S, Retention
from synod.cli.arguments import Duration
from synod.cli.summaries import SummaryGroup


@click.group(cls=SummaryGroup)
def retention() -> None:
    """Turn automatic compaction on or off.

    The policy is recorded in the store, and overrides the replicas' configuration. `synod status` shows it.
    --endpoints may be local: or file:PATH.
    """


@retention.command()
@target_options
@click.option(
    "--keep-s",
    type=Duration(min_open=True),
    help=f"Keep the revisions of this long.  [default: {DEFAULT_KEEP_S:g}, unless --keep-revisions is given]",
)
@click.option("--keep-revisions", type=click.IntRange(1, 2**63 - 1), metavar="N", help="Keep the last N revisions.")
@click.option("--force", is_flag=True, help="Accept that a metadata store of layout 1 or 2 loses its history.")
@cli_errors()
def on(target: ClusterTarget, *, keep_s: float | None, keep_revisions: int | None, force: bool) -> None:
    """Compact old revisions from now on.

    A revision stays readable while either bound keeps it. Existing revisions count as written now.
    """
    if not force and (prefixes := _old_metadata_prefixes(target)):
        raise click.ClickException(
            f"compaction would remove the history of the metadata under {', '.join(map(repr, prefixes))}; nothing was "
            "changed. First run `synod md upgrade` with each as --prefix, which preserves it, or pass --force"
        )
    _record(target, Retention(keep_s or (0.0 if keep_revisions else DEFAULT_KEEP_S), keep_revisions or 0))
    click.echo("automatic compaction is on")


@retention.command()
@target_options
@cli_errors()
def off(target: ClusterTarget) -> None:
    """Keep all revisions from now on."""
    _record(target, Retention())
    click.echo("automatic compaction is off")


def _record(target: ClusterTarget, policy: Retention) -> None:
    if url := target.store_url:
        from deploy.administration.embedded_stores import set_retention

        set_retention(url, policy)
    else:
        _, address = target.members().coordinator()
        admin.set_retention(address, policy.keep_s, policy.keep_revisions, access=target.credentials())


def _old_metadata_prefixes(target: ClusterTarget) -> list[str]:
    """Return the prefixes of the metadata stores whose history is only in old revisions."""
    from deploy.administration.embedded_stores import find_store
    from replica.access.teams import environment_prefix
    from replica.client import SynodError, connect
    from synod.metadata import Metadata
    from synod.metadata.storage.discovery import find_prefixes
    from synod.metadata.storage.keys import Keys

    if url := target.store_url:
        find_store(url)
    access = admin.OPEN if url else target.credentials()
    try:
        with connect(
            url or ",".join(target.endpoints or target.cluster().endpoints),
            tls_authority=access.authority,
            tls_certificate=access.certificate,
            tls_key=access.key,
            token=access.token,
        ) as store:
            return [
                prefix
                for prefix in sorted({environment_prefix(), *store.call(find_prefixes)})
                if store.get(Keys(prefix).layout) is not None
                and "history" in Metadata(store, prefix=prefix).upgrade(dry_run=True).steps
            ]
    except SynodError as error:
        raise click.ClickException(f"cannot check the metadata's layout: {error}") from None
