"""A real PostgreSQL server on loopback, which requires a password."""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from deploy.drivers.base import free_ports
from tests.support.peers import PEERS_DIRECTORY
from tests.support.trainings import wait_until

PROGRAMS = PEERS_DIRECTORY / "postgresql" / "bin"
PASSWORD = "not-to-be-shown"


@contextmanager
def postgresql_server(*, fsync=False):
    """Run a server with an empty database, and yield its SQLAlchemy URL."""
    if not (PROGRAMS / "postgres").exists():
        pytest.skip("needs PostgreSQL: run `make peers PEERS_ARGS=postgresql`")
    user = None if os.geteuid() else 65534  # it refuses to run as root
    (port,) = free_ports(1)
    with tempfile.TemporaryDirectory(prefix="synod-postgresql-") as name:  # pytest's directories are private
        directory, log = Path(name), Path(name, "server.log")
        (directory / "password").write_text(PASSWORD)
        if user:
            shutil.chown(directory, user)
        create = [PROGRAMS / "initdb", "-Ddata", "-Umlflow", "-EUTF8", "--no-locale", "--no-sync"]
        create += ["--auth=scram-sha-256", "--pwfile=password"]
        subprocess.run(create, cwd=directory, user=user, stdout=subprocess.DEVNULL, check=True)
        address = ["-h", "127.0.0.1", "-p", str(port)]
        serve = [PROGRAMS / "postgres", "-Ddata", *address, "-k", "", *([] if fsync else ["-F"])]

        def is_ready():
            assert process.poll() is None, log.read_text()[-3000:]
            return subprocess.run([PROGRAMS / "pg_isready", "-q", *address], check=False).returncode == 0

        with (
            log.open("w") as output,
            subprocess.Popen(serve, cwd=directory, user=user, stdout=output, stderr=output) as process,
        ):
            try:
                wait_until(is_ready, "PostgreSQL")
                yield f"postgresql+psycopg://mlflow:{PASSWORD}@127.0.0.1:{port}/postgres"
            finally:
                process.send_signal(signal.SIGQUIT)  # also ends its children
