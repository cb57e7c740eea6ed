"""A disaster recovery drill with the manual's own commands, on three hosts in network namespaces with TLS."""

import asyncio
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from replica.client.errors import PermissionDenied, Unauthenticated
from tests.integration.deploy.recovery_drill_support import PAGE, Site, fill, shell
from tests.support.containers import PROJECT, namespaces_skip_reason
from tests.support.docs import shell_blocks
from tests.support.kubelet import ISOLATE


@pytest.mark.heavy
@pytest.mark.timeout(600)
def test_all_hosts_are_destroyed_and_new_ones_get_the_same_keys_and_rights(tmp_path):
    if reason := namespaces_skip_reason():
        pytest.skip(reason)
    if subprocess.run([*ISOLATE, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this environment does not allow new namespaces")
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    drill = [sys.executable, "-m", "tests.integration.deploy.test_recovery_drill", tmp_path]
    subprocess.run([*ISOLATE, *drill], cwd=PROJECT, env=os.environ | {"PATH": path}, check=True)


async def observe(site, token):
    """Check the rights, and return the cluster's identity and contents."""
    with pytest.raises(Unauthenticated):
        async with site.connect() as anonymous:
            await anonymous.get("runs/1")
    async with site.connect(user="ann", password="her password") as ann:
        assert (await ann.get("runs/1")).value == b"21"
        with pytest.raises(PermissionDenied):
            await ann.get("secrets/0")
        with pytest.raises(PermissionDenied):
            await ann.put("runs/1", "changed")
    async with site.connect(token=token) as store:
        contents = [item async for item in store.range(prefix="")], await store.auth.describe(secrets=True)
        return (await store.status(timeout_s=60))[0].cluster, contents


def drill(directory):
    (back_up,), (restore, serve) = shell_blocks(PAGE, "Back up only the keys"), shell_blocks(PAGE, "Restore on hosts")
    shell("mount -t tmpfs none /run; ip link add lan up type bridge; ip address add 10.77.0.1/16 dev lan")
    old = Site(directory / "old", "10.77.1")
    old.start(serve)
    token = asyncio.run(fill(old))
    old_identity, before = asyncio.run(observe(old, token))
    variables = {"SYNOD_ENDPOINTS": old.endpoints, "SYNOD_TLS_AUTHORITY": old.authority, "SYNOD_TOKEN": token}
    assert "20 keys" in shell(back_up, cwd=directory, env=os.environ | variables)
    for host in old.hosts:
        host.destroy()

    new = Site(directory / "new", "10.77.2")
    for host in new.hosts:
        shutil.copy(directory / "store.backup", host.disk)
        output = host.run(restore)
        assert "rights are as of the backup" in output
        assert "will be open" not in output
    new.start(serve)
    new_identity, after = asyncio.run(observe(new, token))
    assert after == before
    assert new_identity.startswith(f"{old_identity}+")
    for host in new.hosts:
        host.destroy()


if __name__ == "__main__":
    drill(Path(sys.argv[1]))
