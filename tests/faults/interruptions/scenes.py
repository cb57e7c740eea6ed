"""What the commands start from. Each function runs in an empty working directory, in a fork of the warm process."""

import os
import re
import shlex
import shutil
import sqlite3
import tarfile
from contextlib import closing
from pathlib import Path

from click.testing import CliRunner

import synod
from deploy.drivers.base import free_ports
from replica.gateways.etcd.database import encode_revision
from replica.wire.etcd import kv_pb2
from synod.cli import main
from synod.metadata.tracking.connections import CONNECTIONS
from tests.support.etcd_tools import write_database
from tests.unit.metadata.mlflow.importer import mlflow_sources

FORMATS = Path(__file__).parents[2] / "formats"


def run(*commands):
    for command in commands:
        result = CliRunner().invoke(main, shlex.split(command), catch_exceptions=False)
        assert result.exit_code == 0, result.output
    return result.stdout


def nothing():
    pass


def put_keys(version):
    with synod.connect(timeout_s=60) as store:
        store.put_many({f"key/{number}": version for number in range(20)})


def keys():
    put_keys("first")


def key_backups():
    """``old.backup`` has the first keys, the store and the last of three in ``scheduled`` the second."""
    put_keys("first")
    run("backup old.backup", "backup scheduled --keep 9", "backup scheduled --keep 9")
    put_keys("second")
    run("backup scheduled --keep 9")
    peer, client = free_ports(2)
    Path("1.toml").write_text(
        'cluster = "c"\nreplica = 1\ndata = "data"\nbootstrap = true\n'
        f'members = [{{replica = 1, peer = "127.0.0.1:{peer}", client = "127.0.0.1:{client}"}}]\n'
    )


def restored_replica():
    key_backups()
    run(f"restore {max(Path('scheduled').glob('*.backup'))} -c 1.toml")


def _train(name, prefix="md/"):
    Path("model").mkdir(exist_ok=True)
    with synod.start_run(name, experiment="first", params={"lr": 1}, prefix=prefix) as training:
        for step in range(2):
            training.log({"loss": 1 / (step + 1)}, step=step)
            training.log_artifact(f"{name} {step}".encode(), f"epoch-{step}.pt")
        Path("model/weights").write_text(name)
        training.log_model("model", "net", aliases="best")
    CONNECTIONS.close()


def trained():
    """The runs ``a`` and ``b``, each with two checkpoints and a version of ``net``."""
    for name in "ab":
        _train(name)
    Path("table.csv").write_text("id,city\n1,Oslo\n2,Rome\n")


def protected():
    trained()
    run("md alias net@production net@1", "md stage net@2 Production")
    run("md protect-alias production", "md protect-stage Production", "md alias net@production net@2")


def archived():
    trained()
    run("md archive net@1")


def drafted():
    with synod.connect(timeout_s=60) as store:
        Path("draft").write_text(str(synod.Metadata(store).draft("dataset", "rows", uri="/rows").id))


def garbage():
    trained()
    run("md delete synod.run:a --keep-files")


def garbage_of_original():
    """The store is a restored one, and `original` holds the id under which its garbage was written."""
    garbage()
    run("backup keys.backup", "restore keys.backup --replace")
    (original,) = Path("root/stores").iterdir()
    Path("original").write_text(original.name)


def moved_root():
    trained()
    shutil.copytree("root", "new-root")


def metadata_backups():
    """Three complete backups in ``backups``, one of the metadata store in ``md-backups``, and an export."""
    _train("a")
    run("backup backups --all", "backup backups --all", "md backup md-backups")
    _train("b")
    run("backup backups --all", "md export export.jsonl")
    _train("c")


def lost_files():
    metadata_backups()
    run("backup backups --all")
    shutil.rmtree("root")


def lost_store():
    metadata_backups()
    for directory in ("root", "store"):
        shutil.rmtree(directory)


def other_trackers():
    bucket = Path("bucket").absolute()  # in place of the one that the sample names
    for path in mlflow_sources.directory(Path()).rglob("meta.yaml"):
        path.write_text(text := path.read_text().replace("s3://bucket", str(bucket)))
        for directory in map(Path, re.findall(r"^(?:artifact_uri|storage_location): (.*)", text, re.MULTILINE)):
            directory.mkdir(parents=True, exist_ok=True)
            (directory / "notes.txt").write_text(directory.parent.name)
    with closing(sqlite3.connect("mlmd.db")) as database:
        database.executescript((mlflow_sources.WRITTEN / "mlmd.sql").read_text())


def event_files():
    """Two runs with a curve and images."""
    from tensorboard.compat.proto.event_pb2 import Event
    from tensorboard.summary.writer.record_writer import RecordWriter

    for name in "ab":
        Path("events", name).mkdir(parents=True)
        with closing(RecordWriter(Path("events", name, "events.out.tfevents.1700000000.host").open("wb"))) as writer:
            for step in range(3):
                event = Event(wall_time=1700000000 + step, step=step)
                event.summary.value.add(tag="loss", simple_value=1 / (step + 1))
                event.summary.value.add(tag="sample").image.encoded_image_string = b"\x89PNG\r\n\x1a\n%d" % step
                writer.write(event.SerializeToString())


def spooled():
    os.environ["SYNOD_OFFLINE"] = "1"
    trained()


def old_layout():
    with tarfile.open(FORMATS / "metadata/2.tar.xz") as archive:
        archive.extractall(filter="data")
    Path("data").rename("store")


def team():
    run("team add vision", "team add-member vision ann")
    _train("a", "teams/vision/md/")


def published_table():
    Path("table.csv").write_text("id,city\n1,Oslo\n2,Rome\n")
    run("data publish cities table.csv --copy --key id")


def etcd_snapshot():
    items = [
        kv_pb2.KeyValue(key=b"key/%d" % n, value=b"v", create_revision=n + 2, mod_revision=n + 2, version=1)
        for n in range(20)
    ]
    records = [(encode_revision(item.mod_revision), item.SerializeToString()) for item in items]
    write_database(Path("etcd.db"), {b"key": records, b"lease": [], b"meta": []}, checksum=True)


def _cluster(replicas):
    run(
        f"cluster up --folder cluster --replicas {replicas} --base-port 0", "put key/1 v --endpoints @cluster/endpoints"
    )
    run("cluster down --folder cluster")


def one_replica():
    _cluster(1)


def cluster_with_team():
    Path("root").mkdir()
    one_replica()
    run(
        "cluster up --folder cluster", "team add vision --endpoints @cluster/endpoints", "cluster down --folder cluster"
    )


def two_replicas():
    _cluster(2)


def lost_member():
    """``1.toml`` is the configuration of the member of ``cluster``, with an empty data directory."""
    one_replica()
    text = Path("cluster/replica-1/config.toml").read_text()
    Path("1.toml").write_text("initial_ids = true\n" + text.replace(os.path.abspath("cluster/replica-1/data"), "data"))
