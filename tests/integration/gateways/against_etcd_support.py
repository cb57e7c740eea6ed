"""The helpers that `test_against_etcd` shares with other tests."""

import shutil

import pytest

needs_etcd = pytest.mark.skipif(shutil.which("etcd") is None, reason="needs etcd: run `make peers`")
