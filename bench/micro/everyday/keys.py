"""The tasks of the key-value store, beside etcd."""

from __future__ import annotations

import json
import re
import shutil
import time
from functools import partial
from typing import Final

from bench.micro.everyday.programs import etcd_api, store
from bench.micro.everyday.report import SYNOD
from bench.micro.everyday.site import Facts, Site
from bench.micro.everyday.task import Call, Command, Group, Task, nothing, on_both
from bench.micro.harness import running_cluster
from bench.micro.micro_checker import make_history
from deploy import Cluster
from replica.verification import write_history

VALUE_TAG: Final = "\x01\x02"
"""Like most serialized records, a value has unprintable bytes, which ``synod range`` must escape."""

VALUE_DIGITS: Final = 98
STORED: Final = 300_000

# --------------------------------------------------------------------------------------------------------------- inputs


def new_keys(prefix: str, site: Site, size: int) -> Facts:
    """Generate keys under a prefix, and do not store them."""
    rng = site.random(prefix)
    pairs = {f"{prefix}{number:08}": VALUE_TAG + rng.randbytes(VALUE_DIGITS // 2).hex() for number in range(size)}
    key = rng.choice(list(pairs))
    live_bytes = sum(map(len, [*pairs, *pairs.values()]))
    return {"prefix": prefix, "pairs": pairs, "key": key, "value": pairs[key], "live_bytes": live_bytes}


def stored_keys(prefix: str, site: Site, size: int) -> Facts:
    """Store keys under a prefix."""
    facts = new_keys(prefix, site, size)
    revisions = etcd_api.put_many(site.facts["endpoints"], facts["pairs"])
    return facts | {"first_revision": revisions[0], "last_revision": revisions[-1]}


many_keys: Final = partial(stored_keys, "keys/")


def backup_file(site: Site, size: int) -> Facts:
    """Store keys, and back them up."""
    facts = site.once(many_keys, size) | {"name": "given"}
    (BACKUP if site.system == SYNOD else SNAPSHOT)(site, facts)
    return facts | {"backup": "given.backup"}


def empty_cluster(site: Site, _size: int) -> Facts:
    site.start_cluster()
    return {}


def history_file(site: Site, size: int) -> Facts:
    history = make_history(operations=size, model="kv", conditional=0.5, seed=site.seed)
    write_history(history, site.directory / "history.jsonl")
    return {"verdict": "ok"}


# ---------------------------------------------------------------------------------------------------------------- steps

BACKUP: Final = Command("synod backup {name}.backup")
SNAPSHOT: Final = Command("etcdctl snapshot save {name}.backup")
RESTORE_SNAPSHOT: Final = Command("etcdutl snapshot restore {backup} --data-dir etcd-data")


def cluster_up(site: Site, facts: Facts) -> None:
    options = "--replicas", str(facts["replicas"]), "--base-port", "0", "--metrics"
    site.run("synod", "cluster", "up", "--folder", "cluster", *options)
    site.start_cluster()


def restore(site: Site, facts: Facts) -> None:
    site.run("synod", "restore", facts["backup"], "--folder", "restored", "--replicas", "1", "--base-port", "0")


def to_pairs(text: str) -> dict[str, str]:
    """Parse the listing of ``synod``, which has escapes, or that of ``etcdctl``."""
    words = text.encode().decode("unicode_escape").split()
    return dict(zip(words[::2], words[1::2], strict=True))


def last_number(text: str) -> int:
    return int(text.rsplit(maxsplit=1)[-1])


def count_equal_hashes(text: str) -> int:
    """Return how many replicas have the first one's hash, in the JSON of ``synod`` or of ``etcdctl``."""
    hashes = re.findall(r'"(?:digest|hash)": ?"?(\w+)', text)
    return hashes.count(hashes[0])


ETCDCTL_HASH: Final = Command("etcdctl endpoint hashkv --cluster -w json --command-timeout 5m", count_equal_hashes)
ETCDCTL_GET: Final = Command("etcdctl get {key} --print-value-only")
ETCDCTL_RANGE: Final = Command("etcdctl get --prefix {prefix} --command-timeout 5m", to_pairs)
ETCDCTL_DELETE: Final = Command("etcdctl del --prefix {prefix} --command-timeout 5m", last_number)

# -------------------------------------------------------------------------------------------------------------- results


def is_serving(site: Site, _facts: Facts) -> bool:
    return etcd_api.read_range(site.facts["endpoints"], "keys/") == {}


def read_keys(_site: Site, facts: Facts) -> dict[str, str]:
    return etcd_api.read_range(facts["endpoints"], facts["prefix"])


def read_copies(_site: Site, facts: Facts) -> dict[str, str]:
    copies = etcd_api.read_range(facts["endpoints"], "copy/")
    return {key.removeprefix("copy/"): value for key, value in copies.items()}


def read_restored(site: Site, facts: Facts) -> dict[str, str]:
    """Start what `restore` or `RESTORE_SNAPSHOT` has made, and return its keys."""
    directory, etcd_data = site.directory / "restored", site.directory / "etcd-data"
    try:
        if etcd_data.exists():
            Cluster.create(directory, system="etcd", replicas=1, base_port=0)
            (directory / "replica-1").mkdir(exist_ok=True)
            etcd_data.rename(directory / "replica-1/data")
        with running_cluster(directory) as cluster:
            return etcd_api.read_range(cluster.endpoints[0], facts["prefix"])
    finally:
        shutil.rmtree(directory)


def read_backup(site: Site, facts: Facts) -> dict[str, str]:
    """Restore the backup that a task has written, and return its keys."""
    is_own_format = site.system == SYNOD and facts["name"].startswith("cli-")
    (restore if is_own_format else RESTORE_SNAPSHOT)(site, {"backup": f"{facts['name']}.backup"})
    return read_restored(site, facts)


def remove_quota(site: Site, facts: Facts) -> int:
    """Return the bytes that the quota has counted, and spare the later tasks its cost."""
    site.run("synod", "quota", "remove", "--prefix", facts["prefix"])
    return int(json.loads(facts["output"])["used_bytes"])


# ---------------------------------------------------------------------------------------------------------------- tasks

# fmt: off
EMPTY: Final = Group("etcd", nothing, nothing, [
    Task("cli-start", "start an empty cluster", 0, nothing,
         cluster_up, lambda site, _: site.start_cluster(), read=is_serving, expected=True),
    Task("cli-idle", "leave it idle for {} ms", 10_000, empty_cluster,
         **on_both(lambda _, facts: time.sleep(facts["size"] / 1000)), read=is_serving, expected=True),
    Task("cli-check-history", "check a history of {} operations", 100_000, history_file,
         Command("synod check history.jsonl --json", lambda text: json.loads(text)["verdict"]),
         expected="verdict", is_offline=True),
])

# At the usual size these take a fifth of a second, of which a shared host's noise can be a third.
SCANS: Final = Group("etcd", Site.start_cluster, Site.start_cluster, [
    Task("cli-get", "get one of {} keys", STORED, many_keys,
         Command("synod get {key}"), ETCDCTL_GET, expected="value"),
    Task("cli-range", "list {} keys", STORED, many_keys,
         Command("synod range {prefix}", to_pairs), ETCDCTL_RANGE, expected="pairs"),
    Task("etcdctl-range", "list {} keys", STORED, many_keys,
         **on_both(ETCDCTL_RANGE), expected="pairs"),
    Task("library-range", "list {} keys", STORED, many_keys,
         Call(store.read_range), Call(etcd_api.read_range), expected="pairs"),
    Task("grpc-range-stream", "list {} keys by RangeStream, and on etcd in pages", STORED, many_keys,
         Call(etcd_api.stream_range), Call(etcd_api.read_range), expected="pairs"),
    Task("cli-backup", "back up {} keys", STORED, many_keys,
         BACKUP, SNAPSHOT, read=read_backup, expected="pairs"),
    Task("cli-restore", "restore {} keys into one replica", STORED, backup_file,
         restore, RESTORE_SNAPSHOT, read=read_restored, expected="pairs", is_offline=True),
], repetitions=3)

KEYS: Final = Group("etcd", Site.start_cluster, Site.start_cluster, [
    Task("etcdctl-snapshot", "save a snapshot of {} keys", STORED, many_keys,
         **on_both(SNAPSHOT), read=read_backup, expected="pairs"),
    Task("cli-verify", "compare the replicas' {} keys", STORED, many_keys,
         Command("synod verify --json", count_equal_hashes), ETCDCTL_HASH, expected="replicas"),
    Task("cli-usage", "show the usage of {} keys", STORED, many_keys,
         Command("synod usage {prefix} --json", lambda text: json.loads(text)[0]["live_bytes"]), expected="live_bytes"),
    Task("cli-quota", "set a quota on {} keys", STORED, many_keys,
         Command("synod quota set 100GiB --prefix {prefix} --json"), read=remove_quota, expected="live_bytes"),
    Task("cli-restore-prefix", "restore a prefix of {} keys", 100_000, partial(stored_keys, "lost/"),
         Command("synod restore-prefix {prefix} --revision {last_revision} --to copy/{prefix}"),
         read=read_copies, expected="pairs"),
    Task("library-put", "put {} keys, one by one", 2000, partial(new_keys, "put/"),
         Call(store.put_each), Call(etcd_api.put_each), read=read_keys, expected="pairs"),
    Task("library-get", "get {} keys, one by one", 2000, partial(stored_keys, "get/"),
         Call(store.get_each), Call(etcd_api.get_each), expected="pairs"),
    Task("grpc-compare-and-swap", "create {} keys if they are absent", 2000, partial(new_keys, "create/"),
         **on_both(Call(etcd_api.create_each)), read=read_keys, expected="pairs"),
    Task("library-watch", "catch up with {} changes", 50_000, partial(stored_keys, "watch/"),
         Call(store.watch), Call(etcd_api.watch), expected="pairs"),
    Task("library-lock", "take a lock {} times", 500, nothing,
         Call(store.lock_repeatedly)),
    Task("etcdctl-delete", "delete a prefix of {} keys", 50_000, partial(stored_keys, "delete/"),
         **on_both(ETCDCTL_DELETE)),
])

# On servers of its own, or it would pay for merging the layers of all keys that the tasks above have stored.
BULK: Final = Group("etcd", Site.start_cluster, Site.start_cluster, [
    Task("library-put-many", "put {} keys in bulk", 100_000, partial(new_keys, "bulk/"),
         Call(store.put_many), Call(etcd_api.put_many), read=read_keys, expected="pairs"),
], repetitions=3)
# fmt: on
