"""``synod upgrade``: holds and releases the feature level, which decides whether an upgrade can be undone."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path

import click

from deploy.administration import admin
from deploy.commands.options import ClusterTarget, cli_errors, target_options
from replica.kv.features import SUPPORTED_LEVEL
from replica.last_release import LAST_RELEASE, LAST_RELEASE_LEVEL
from replica.storage.data_directory import is_formatted, read_identity
from replica.storage.errors import StorageError
from replica.storage.upgrade import Holds, advertised_level, merge_holds, read_holds
from replica.wire.typed import HoldFeatureLevelReply
from synod.cli.summaries import SummaryGroup

_data_option = click.option(
    "--data",
    type=click.Path(path_type=Path, file_okay=False),
    help="Write to this data directory instead of calling a replica. Its replica may be running, in any release.",
)


@click.group(cls=SummaryGroup)
def upgrade() -> None:
    """Keep a rolling upgrade reversible, or finalize it."""


@upgrade.command()
@target_options
@_data_option
@click.option("--level", type=click.IntRange(min=1), help="Fail unless this is the level that is held.")
@cli_errors()
def hold(target: ClusterTarget, *, data: Path | None, level: int | None) -> None:
    """Keep the feature level from rising, so that upgraded replicas can be downgraded.

    Run it at any time before the last replica is upgraded. The hold spreads to all members, and survives
    restarts and downgrades. Fails if a member has locked out the previous release, or may have.
    """
    reply = _change(target, data, release=False)
    if reply.level:
        click.echo(f"the feature level is held at {reply.level}; the hold is stored on {_name(reply.stored)}")
    if reply.too_late:
        raise click.ClickException(f"too late for {_name(reply.too_late)}: the previous release is locked out there")
    if level is not None and level != reply.level:
        raise click.ClickException(f"the level cannot be held at {level}; the hold at {reply.level} is in force")
    if reply.level >= SUPPORTED_LEVEL:
        click.echo(
            f"level {reply.level} is this release's highest, so the hold is for the next upgrade; only the releases "
            f"that do not support level {reply.level} are locked out"
        )
    elif reply.unreachable:
        raise click.ClickException(
            f"no answer from {_name(reply.unreachable)}, where the previous release may be locked out: the hold is in "
            "force; repeat the command later to find out"
        )


@upgrade.command()
@target_options
@_data_option
@cli_errors()
def release(target: ClusterTarget, *, data: Path | None) -> None:
    """Let the feature level rise once all members are upgraded and up. After that, none can be downgraded."""
    reply = _change(target, data, release=True)
    if reply.level:
        raise click.ClickException(f"a new hold at level {reply.level} was placed meanwhile, and is in force")
    click.echo(f"released on {_name(reply.stored)}; the feature level rises once all members are upgraded and up")
    if reply.unreachable:
        raise click.ClickException(
            f"no answer from {_name(reply.unreachable)}: a hold that is stored only there stays in force, so repeat "
            "the command when all members are up"
        )


def _change(target: ClusterTarget, data: Path | None, *, release: bool) -> HoldFeatureLevelReply:
    if data is not None:
        if target.named:
            raise click.UsageError("--data names one replica's directory: leave out --folder and --endpoints")
        return _change_directories([data], release=release)
    statuses = target.members().statuses()
    for address, status in sorted(statuses.items(), key=lambda item: (-item[1].epoch, not item[1].ready)):
        if status.members and status.supported_feature_level >= LAST_RELEASE_LEVEL:
            return admin.hold_feature_level(address, release=release, access=target.credentials())
    if not target.endpoints:
        cluster = target.cluster()
        paths = [cluster.folder / f"replica-{member.replica}" / "data" for member in cluster.layout.replicas]
        if formatted := list(filter(is_formatted, paths)):
            return _change_directories(formatted, release=release)
    raise click.ClickException(
        f"no member of {LAST_RELEASE} or later answers; nothing was changed: "
        "run this with --data on the host of a replica"
    )


def _change_directories(paths: Sequence[Path], *, release: bool) -> HoldFeatureLevelReply:
    try:
        level = min(advertised_level(read_identity(path)) for path in paths)
        active = frozenset(hold for path in paths for hold in read_holds(path).active)
        change = Holds(released=active) if release else Holds.at(level)
        held = [merge_holds(path, change).level for path in paths]
        identities = [read_identity(path) for path in paths]  # again: a lockout may have come first
    except (StorageError, OSError) as error:
        raise click.ClickException(f"{error}; the change is not stored there") from None
    return HoldFeatureLevelReply(
        level=max(held),
        stored=[identity.replica for identity in identities],
        too_late=[identity.replica for identity in identities if advertised_level(identity) > level],
    )


def _name(replicas: Iterable[int]) -> str:
    numbers = list(map(str, replicas))
    return f"replica{'s' if len(numbers) > 1 else ''} {', '.join(numbers)}"
