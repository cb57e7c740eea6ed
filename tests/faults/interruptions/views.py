"""What clients can read, without ids, times and revisions. Each function runs in a fork of the warm process."""

import json
import re
import shlex
import ssl
import tempfile
from contextlib import suppress
from pathlib import Path

import msgspec
from click.testing import CliRunner

import synod
from deploy.cluster import Cluster
from replica.client import SynodError, Unsupported
from replica.consensus.registry import find_protocol
from replica.kv.long_keys import LongKeyStore
from replica.kv.operations import RevokeLease
from replica.node.config import load_config
from replica.node.errors import NodeFailure
from replica.node.persistence.export import export_state
from replica.node.startup import open_data
from replica.storage.snapshots.backup import BackupReader
from synod.cli import main
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.storage.discovery import find_prefixes
from synod.metadata.storage.keys import Keys
from synod.metadata.transfer import export
from tests.faults.interruptions.scenes import run

ABSENT = "absent"
"""Nothing has been written."""
REFUSED = "refused, with the advice to repeat the command"

_VARYING = re.compile(r"(.*_)?(time|revision|ms|uid|spool|origin|records)$")


def _refusal(message):
    assert re.search(r"`synod .*`.* again", message), message
    return REFUSED


def _is_absent(path):
    return not (Path(path).is_dir() and any(Path(path).iterdir()))


def expire_leases():
    """End the leases of the killed command, as a minute's wait would."""
    if not _is_absent("store"):
        try:
            with synod.connect(timeout_s=60) as store:
                for lease in store.leases():
                    store.execute(RevokeLease(lease.lease))
        except SynodError:  # it is unfinished
            pass


def _items(items):
    return {item.key.decode(): item.value.hex() for item in items if item.key.startswith(b"key/")}


def keys(url=None):
    try:
        with synod.connect(url, timeout_s=60) as store:
            return _items(store.range(prefix=""))
    except SynodError as error:
        return _refusal(str(error))


def new_store():
    return ABSENT if _is_absent("new") else keys("file:new")


def _backup(path):
    with BackupReader(path) as reader:
        return _items(reader.items())


def backup_file():
    return _backup(Path("new.backup")) if Path("new.backup").exists() else ABSENT


def scheduled_backups():
    """The newest one's keys. All must be readable."""
    return [_backup(path) for path in sorted(Path("scheduled").glob("*.backup"))][-1]


def scheduled_count():
    return [scheduled_backups(), len(list(Path("scheduled").glob("*.backup")))]


def _directory(config):
    """Open a data directory as a replica with ``bootstrap`` does, and return its keys."""
    try:
        with open_data(config) as storage:
            if storage.manifest is None:
                return sorted(path.name for path in Path(config.data).glob("*.json"))
            _, pages = export_state("", find_protocol("multipaxos"), LongKeyStore(storage.state))
            return _items(item for page in pages for item, _ in page)
    except NodeFailure as error:
        return _refusal(str(error))


def replica():
    return _directory(load_config(Path("1.toml"), flags={"bootstrap": True}))


def new_replica():
    return ABSENT if _is_absent("data") else replica()


def prepared_replica():
    if _is_absent("data"):
        return ABSENT
    cluster = Cluster.open("cluster").layout.cluster
    return _directory(load_config(Path("1.toml"), flags={"cluster": cluster, "join": True}))


def cluster_directory():
    """Each replica's keys, unless `synod cluster up` refuses the directory."""
    if _is_absent("cluster"):
        return ABSENT
    if not Path("cluster/cluster.json").exists() or Path("cluster/UNFINISHED").exists():
        return _refusal(CliRunner().invoke(main, shlex.split("cluster up --folder cluster --base-port 0")).output)
    return [_directory(config) for config in Cluster.open("cluster").configurations()]


def running_cluster():
    """The protocol, the members, and the keys of each. The layout and the replicas must agree."""
    cluster = Cluster.open("cluster")
    run("cluster up --folder cluster")
    statuses = Cluster.open("cluster").status()
    members = json.loads(run("member list --folder cluster --json"))
    protocols = sorted({cluster.layout.protocol, *(status.protocol for status in statuses)})
    return [protocols, len(statuses), len(members), keys("@cluster/endpoints")]


def stopped_cluster():
    return [status.running for status in Cluster.open("cluster").status()]


def recovered_directory():
    found = json.loads(run("inspect cluster/replica-1/data --json"))
    run("backup new.backup --data cluster/replica-1/data")
    return [found["identity"]["cluster"], found["log"]["members"], backup_file()]


def _without_ids(value, labels):
    if isinstance(value, dict):
        return {
            _without_ids(name, labels): _without_ids(each, labels)
            for name, each in value.items()
            if not _VARYING.fullmatch(name)
        }
    if isinstance(value, list):
        return [_without_ids(each, labels) for each in value]
    if str(value) in labels:
        return labels[str(value)]
    return re.sub(r"[0-9a-f]{16,}|\d{12,}", "…", str(value)) if isinstance(value, str | int) else value


def _records(lines):
    records = list(map(json.loads, lines))
    labels = {each["id"]: f"{each['type']}:{each.get('name')}" for each in records if each["record"] == "object"}
    for record in records:
        if record["record"] == "points":
            record["points"] = [point[:2] for point in record["points"]]
        if output := record.get("custom", {}).get("synod.output"):
            del output[0][2]  # the revision at which it was logged
    return sorted(json.dumps(_without_ids(record, labels), sort_keys=True) for record in records)


def _files_in(directory):
    paths = [path for path in Path(directory).rglob("*") if path.is_file() and "/.synod-" not in str(path)]
    # A copy's claims are named after their times, and one that was interrupted is made again.
    claims = {path.parent.name for path in paths if path.parent.name.endswith("-claims")}
    return sorted(
        [*claims, *(f"{path.name}: {path.read_bytes()[:50]}" for path in paths if path.parent.name not in claims)]
    )


def _accounts(store):
    auth = store.auth.describe()
    return {
        "users": sorted([user.name, *sorted(user.roles)] for user in auth.users),
        "roles": sorted(f"{role.name} {role.permissions}" for role in auth.roles),
    }


def teams():
    with synod.connect("@cluster/endpoints", timeout_s=60) as store:
        return _accounts(store) | {"teams": run("team list --endpoints @cluster/endpoints")}


def _read_store(store, prefix):
    async def read_export(inner):
        return [msgspec.json.encode(record) async for record in export(AsyncMetadata(inner, prefix=prefix))]

    md = synod.Metadata(store, prefix=prefix)
    found = {
        "records": _records(store.call(read_export)),
        "faults": store.call(lambda inner: check(inner, prefix=prefix)).faults + md.check_files().faults,
        "protection": [*map(repr, md.protection().rules), md.freeze_versions(None)],
        "promotions": {alias: len(md.promotions(alias)) for alias in md.aliases()},
        "layout": store.get(Keys(prefix).layout).value.decode(),
    }
    return found | {"adopted": len(md.gc(grace_s=0, unregistered=True).adopted)}


def metadata():
    """Every store's records, faults, protection and history of promotions, and the files that `gc` leaves."""
    with synod.connect(timeout_s=60) as store:
        found = {prefix: _read_store(store, prefix) for prefix in store.call(find_prefixes)}
        with suppress(Unsupported):  # the sample of an old layout
            found |= _accounts(store)
    return found | {"files": _files_in("root"), "spools": len(list(Path("home").glob("spool/*/*")))}


def metadata_without_attempts():
    """An import of event files resumes the run that it had begun, which then records one more attempt."""
    found = metadata()
    records = map(json.loads, found["md/"]["records"])
    found["md/"]["records"] = sorted(
        json.dumps(each | {"attempts": [], "history": []}, sort_keys=True) for each in records
    )
    return found


def exported():
    return _records(Path("new.jsonl").read_text().splitlines()) if Path("new.jsonl").exists() else ABSENT


def new_files():
    if not Path("new").exists():
        return ABSENT
    return _files_in("new") if Path("new").is_dir() else Path("new").read_text()


def parquet_tables():
    import pyarrow.parquet

    tables = sorted(Path("new.parquet").glob("*"))
    return {path.name: pyarrow.parquet.read_metadata(path).num_rows for path in tables} or ABSENT


def output_table():
    return Path("new.csv").read_text() if Path("new.csv").exists() else ABSENT


def _rehearse_all(location):
    """Rehearse every snapshot, and return what the newest has."""
    for path in sorted(Path(location).rglob("snapshots/*.json")):
        report = run(f"restore {location} --rehearse --snapshot {path.stem}")
    return re.findall(r"checked \d+ objects|verified \d+ files", report)


def complete_backups():
    return _rehearse_all("backups")


def pruned_backups():
    """The newest snapshot, their number, and what no snapshot needs: in the backup and in the temporary directory."""
    freed = json.loads(run("backup backups --prune --keep 9 --json"))["pruned"]["freed_bytes"]
    scratch = [path.name for path in Path(tempfile.gettempdir()).iterdir()]
    return [complete_backups(), len(list(Path("backups/cluster/snapshots").iterdir())), freed, scratch]


def metadata_backups():
    return _rehearse_all("md-backups")


def certificates():
    """Every key belongs to its certificate, which the CA has issued."""
    from cryptography import x509

    authority = x509.load_pem_x509_certificate(Path("certs/authority.pem").read_bytes())
    for path in sorted(Path("certs").glob("*.pem")):
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(path, path.with_suffix(".key"))
        x509.load_pem_x509_certificate(path.read_bytes()).verify_directly_issued_by(authority)
    return sorted(path.name for path in Path("certs").glob("[!.]*"))
