"""A store in this process with its console, and an empty ``mlflow server``."""

import os
import sqlite3
import warnings
from contextlib import ExitStack, closing
from unittest import mock

import pytest

from bench.micro.micro_metadata.mlflow_server import mlflow_server
from synod.cli.md.mlflow_export import CLIENT_DEFAULTS
from tests.integration.metadata.mlflow.exporter.site import open_site
from tests.support.mlflow import mlflow_python
from tests.support.mysql import mysql_server
from tests.support.postgresql import postgresql_server


@pytest.fixture(scope="package")
def sqlite_server(tmp_path_factory):
    """A server, its database, and a copy of that while it was empty. A start takes longer than most tests."""
    directory = tmp_path_factory.mktemp("mlflow")
    with (
        mlflow_server(mlflow_python(), f"sqlite:///{directory}/mlflow.db", directory) as server,
        closing(sqlite3.connect(directory / "mlflow.db")) as database,
        closing(sqlite3.connect(":memory:")) as empty,
    ):
        database.backup(empty)
        yield server.url, directory / "mlflow.db", lambda: empty.backup(database)


@pytest.fixture
def database():
    """What the server runs on. Tests parametrize it."""
    return "sqlite"


@pytest.fixture
def server(request, database, tmp_path):
    """The address of an empty server."""
    with ExitStack() as stack:
        stack.enter_context(mock.patch.dict(os.environ, CLIENT_DEFAULTS | {"no_proxy": "*"}))
        stack.enter_context(warnings.catch_warnings(action="ignore", category=FutureWarning))  # stages are deprecated
        pytest.importorskip("mlflow")
        if database == "sqlite":
            url, _, reset = request.getfixturevalue("sqlite_server")
            reset()
        else:
            uri = stack.enter_context(mysql_server(tmp_path) if database == "mysql" else postgresql_server())
            url = stack.enter_context(mlflow_server(mlflow_python(), uri, tmp_path)).url
        yield url


@pytest.fixture
def site(server, tmp_path):
    with open_site(server, tmp_path) as opened:
        yield opened
