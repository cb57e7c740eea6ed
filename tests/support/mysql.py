"""A real MySQL server on loopback, with its default collation, which ignores case."""

import getpass
import shutil
import subprocess
from contextlib import contextmanager

import pytest

from deploy.drivers.base import free_ports
from tests.support.peers import PEERS_DIRECTORY
from tests.support.trainings import wait_until

PEER = PEERS_DIRECTORY / "mysql"


@contextmanager
def mysql_server(directory):
    """Run a server with an empty database, and yield its SQLAlchemy URL.

    The driver is copied to ``directory``, from which an ``mlflow server`` that runs there imports it.
    """
    if not (PEER / "bin/mysqld").exists():
        pytest.skip("needs MySQL: run `make peers PEERS_ARGS=mysql`")
    shutil.copytree(next(PEER.glob("lib/python*/site-packages/pymysql")), directory / "pymysql")
    (port,), log, script = free_ports(1), directory / "mysql.log", directory / "create.sql"
    script.write_text("CREATE DATABASE mlflow;\n")
    command = [PEER / "bin/mysqld", "--no-defaults", f"--user={getpass.getuser()}", f"--datadir={directory}/mysql"]
    subprocess.run([*command, "--initialize-insecure"], capture_output=True, check=True)
    command += ["--bind-address=127.0.0.1", f"--port={port}", "--socket=socket", "--loose-mysqlx=OFF", "--skip-log-bin"]

    def is_ready():
        assert process.poll() is None, log.read_text()[-3000:]
        return "ready for connections" in log.read_text()

    with log.open("w") as output, subprocess.Popen([*command, f"--init-file={script}"], stderr=output) as process:
        try:
            wait_until(is_ready, "MySQL")
            yield f"mysql+pymysql://root@127.0.0.1:{port}/mlflow"
        finally:
            process.kill()
