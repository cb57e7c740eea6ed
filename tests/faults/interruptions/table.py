"""Every command of ``synod``: how it is killed and repeated, or why it need not be."""

from collections.abc import Callable
from typing import NamedTuple

from tests.faults.interruptions import scenes, views


class Row(NamedTuple):
    command: str
    """``{FILE}`` stands for the content of a file in the scene."""
    scene: Callable
    view: Callable
    meanwhile: Callable | None = None
    """A view that after the kill, and before the repeat, gives its earlier result, its final one, or a refusal."""
    counts_store: bool = False
    is_live: bool = False
    """The cluster of the scene runs."""


def whole_or_refused(command, scene, view, **fields):
    return Row(command, scene, view, view, **fields)


def of_metadata(command, scene=scenes.trained):
    return Row(command, scene, views.metadata)


def of_teams(command):
    return Row(f"{command} --endpoints @cluster/endpoints", scenes.cluster_with_team, views.teams, is_live=True)


def of_cluster(command, scene=scenes.one_replica):
    return Row(f"{command} --folder cluster", scene, views.running_cluster, is_live=True)


ROWS = [
    whole_or_refused(
        "restore old.backup --folder cluster --replicas 2 --base-port 0", scenes.key_backups, views.cluster_directory
    ),
    whole_or_refused("restore old.backup -c 1.toml", scenes.key_backups, views.new_replica),
    whole_or_refused("restore old.backup -c 1.toml --replace", scenes.restored_replica, views.replica),
    whole_or_refused("restore old.backup --endpoints file:new", scenes.key_backups, views.new_store),
    whole_or_refused("restore old.backup --replace", scenes.key_backups, views.keys, counts_store=True),
    whole_or_refused("restore backups --extract new.backup", scenes.metadata_backups, views.backup_file),
    of_metadata("restore backups --files", scenes.lost_files),
    Row("restore-prefix key/ --from old.backup --overwrite", scenes.key_backups, views.keys),
    whole_or_refused("backup new.backup", scenes.keys, views.backup_file),
    whole_or_refused("backup new.backup --data store", scenes.keys, views.backup_file),
    Row("backup scheduled --keep 2", scenes.key_backups, views.scheduled_count, views.scheduled_backups),
    Row("backup scheduled --prune --keep 1", scenes.key_backups, views.scheduled_count, views.scheduled_backups),
    Row("backup backups --all --keep 1", scenes.metadata_backups, views.pruned_backups, views.complete_backups),
    Row("backup backups --prune --keep 1", scenes.metadata_backups, views.pruned_backups, views.complete_backups),
    Row("format -c 1.toml", scenes.key_backups, views.replica),
    whole_or_refused("defrag", scenes.keys, views.keys, counts_store=True),
    Row("certs certs --replicas 2 --client c", scenes.nothing, views.certificates),
    Row("migrate etcd etcd.db", scenes.etcd_snapshot, views.keys),
    whole_or_refused("md backup md-backups", scenes.metadata_backups, views.metadata_backups),
    of_metadata("md restore md-backups", scenes.lost_store),
    of_metadata("md restore backups", scenes.lost_store),
    whole_or_refused("md export new.jsonl", scenes.trained, views.exported),
    whole_or_refused("md export new.parquet", scenes.trained, views.parquet_tables),
    of_metadata("md import export.jsonl", scenes.lost_store),
    of_metadata("md import mlflow mlruns --copy-artifacts", scenes.other_trackers),
    of_metadata("md import mlmd mlmd.db", scenes.other_trackers),
    Row("md import tensorboard events", scenes.event_files, views.metadata_without_attempts),
    Row("md download net@best --to new", scenes.trained, views.new_files),
    of_metadata("md sync", scenes.spooled),
    of_metadata("md upgrade", scenes.old_layout),
    of_metadata("md relocate root new-root", scenes.moved_root),
    of_metadata("md move a second"),
    of_metadata("md delete synod.run:a"),
    of_metadata("md delete synod.experiment:first --cascade --keep used"),
    of_metadata("md prune a --keep 1 --pattern epoch-*"),
    of_metadata("md purge net@1", scenes.archived),
    of_metadata("md gc --grace 0 --keep-checkpoints 1 --pattern epoch-*", scenes.garbage),
    of_metadata("md gc --grace 0 --adopt {original}", scenes.garbage_of_original),
    of_metadata("md publish {draft}", scenes.drafted),
    of_metadata("md archive net@1"),
    of_metadata("md tag net@1 a=1 b=2"),
    of_metadata("md freeze on"),
    of_metadata("md protect-alias best"),
    of_metadata("md protect-alias production --lift", scenes.protected),
    of_metadata("md protect-stage Staging", scenes.protected),
    of_metadata("md alias net@production net@1", scenes.protected),
    of_metadata("md stage net@1 Production --archive-others", scenes.protected),
    of_metadata("md rollback net@production", scenes.protected),
    of_teams("team add speech --artifacts root"),
    of_teams("team add-member vision ann bob --maintainer"),
    of_metadata("team remove-member vision ann", scenes.team),
    of_metadata("team remove vision --yes", scenes.team),
    of_metadata("data publish cities table.csv --copy --key id"),
    whole_or_refused("data read cities --output new.csv", scenes.published_table, views.output_table),
    Row("recover cluster/replica-1/data --cluster new --accept-loss", scenes.two_replicas, views.recovered_directory),
    Row("cluster up --folder cluster --replicas 1 --base-port 0", scenes.nothing, views.running_cluster),
    Row("cluster down --folder cluster", scenes.one_replica, views.stopped_cluster, is_live=True),
    whole_or_refused("cluster down --wipe --folder cluster", scenes.one_replica, views.cluster_directory),
    Row("cluster recover 1 --accept-loss --folder cluster", scenes.two_replicas, views.running_cluster),
    of_cluster("cluster restart 1"),
    Row("cluster start 1 --folder cluster", scenes.one_replica, views.running_cluster),
    of_cluster("member add --id 2"),
    of_cluster("member replace 1"),
    of_cluster("member remove 2", scenes.two_replicas),
    of_cluster("protocol switch raft"),
    whole_or_refused(
        "member prepare -c 1.toml --folder cluster", scenes.lost_member, views.prepared_replica, is_live=True
    ),
]

REASONS = {
    "It writes nothing that lasts.": """
        advise, auth status, auth tokens, auth whoami, bench compare, bench list, check, cluster logs, cluster network,
        cluster status, data diff, data evaluate, data impact, data profile, get, inspect, lease list, lease ttl,
        md attempts, md audit, md check, md find, md history, md lineage, md logs, md ls, md metrics, md promotions,
        md protect, md runs, md show, md types, md usage, md versions, member list, model disagreements, model predict,
        quota list, range, role list, simulate, status, team list, team usage, top, usage, user list, user restrictions,
        verify, version, watch
    """,
    "It makes one transaction or one call, which takes effect whole or not at all.": """
        add, auth create-token, auth disable, auth enable, auth login, auth logout, auth passwd, auth revoke-token,
        auth strict-leases, compact, delete, drain, leader move, leader prefer, lease grant, lease revoke, md cancel,
        put, retention off, retention on, role add, role delete, role grant-permission, role revoke-permission, txn,
        user add, user block, user delete, user grant-role, user passwd, user restore-role, user revoke-role,
        quota remove, quota set, use, user unblock
    """,
    "Its few writes are independent, and each sets a value that a repeat sets again.": """
        cluster heal, cluster kill, cluster partition, cluster pause, cluster resume, cluster stop, md root,
        md takeover, migrate abandon, team restore-member, token, upgrade hold, upgrade release
    """,
    "It runs until it is stopped. The other tests of this directory kill it under load.": """
        console, lease keep-alive, lock, serve
    """,
    "It measures, so no two results are equal. A suite resumes, and claims find a killed run's cluster.": """
        bench calibrate, bench run, bench study, bench suite, model calibrate
    """,
    "It derives its output from files that it leaves alone, and a repeat writes all of it again.": """
        bench export, bench report, cluster image, data check, model figures
    """,
    "It creates or removes only throwaway data.": "bench clean, demo metadata",
    "It publishes through the same call as `data publish`.": "data repair",
}
