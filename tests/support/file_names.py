"""File names that look like URLs or patterns, and their way through a store."""

from replica.client import connect_async
from replica.metadata import AsyncMetadata
from replica.metadata.backup import api as backups
from replica.metadata.tracking.files import fetch_files

NAMES = ["aten::add.json", "a*", "ab", "a[b]", "a?", "a#b", "a%2Fb%003a", "a?versionId=1", "a", "s3:", "{a,b} +&ü;"]


def make(root, files):
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)
    return root


def contents(root):
    return {path.relative_to(root).as_posix(): path.read_bytes() for path in root.rglob("*") if path.is_file()}


async def log_back_up_restore_and_delete(location, tmp_path, monkeypatch, list_names):
    """``list_names`` returns the last components of all files below a location, without the code under test."""
    root, backup, restored = (f"{location}/{name}::[x]*#?" for name in ("root", "backup", "restored"))
    monkeypatch.setenv("SYNOD_ARTIFACTS", root)
    tree = {f"{name}/{name}": f"in {name}".encode() for name in NAMES}
    async with connect_async("memory:") as store, connect_async("memory:") as second:
        md, copy = AsyncMetadata(store), AsyncMetadata(second)
        await md.define_type("Train", kind="execution")
        async with md.execution("Train") as run:
            files = {name: await run.log_artifact(name.encode(), name, keep=1) for name in NAMES}
            await run.log_model(make(tmp_path / "model", tree), "net")
        assert sorted(list_names(root)) == sorted(2 * NAMES)
        assert {name: fetch_files(file, None, None).read_text() for name, file in files.items()} == {
            name: name for name in NAMES
        }
        assert (await md.check_files()).faults == []
        await backups.backup(md, backup)
        await md.delete(files["a*"])
        await md.gc(grace_s=0)
        assert sorted([*list_names(root), "a*"]) == sorted(2 * NAMES)
        await md.purge(await md.archive(await md.resolve("net")))
        await md.gc(grace_s=0)
        assert sorted([*list_names(root), "a*"]) == sorted(NAMES)
        monkeypatch.setenv("SYNOD_ARTIFACTS", restored)
        await backups.restore(copy, backup)
        assert sorted(list_names(restored)) == sorted(2 * NAMES)
        assert contents(fetch_files(await copy.resolve("net"), None, None)) == tree
