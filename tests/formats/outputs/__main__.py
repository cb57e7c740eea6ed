"""``python -m tests.formats.outputs``: archive a store with positions, stamps and a deleted model.

The archive has the store, a backup from before the deletion, and a spool that is older than the backup's aliases.
"""

import asyncio
import os
from pathlib import Path
from unittest.mock import patch

import synod
from synod.metadata.mlflow.api.store import MlflowStore
from tests.formats.origins.__main__ import ARTIFACTS, write_archive

ARCHIVE = Path(__file__).with_name("3.tar.xz")


def write():
    Path("weights.bin").write_bytes(b"weights")
    with patch.dict(os.environ, SYNOD_SPOOL="sample/spool"), synod.start_run("late", offline=True) as run:
        run.log_model("weights.bin", "net", aliases=["prod", "withdrawn"])
    for closed in Path("sample/spool").rglob("closed-*"):
        closed.unlink()
    with synod.start_run("train", key="job") as run:
        for step, loss in enumerate((0.25, 0.5, 0.75)):
            run.log_model(
                "weights.bin", "net", aliases=["prod", "withdrawn"], step=step, metrics={"loss": loss}, best=not step
            )
        run.log_model("weights.bin", "kept", step=7, metrics={"loss": 1.0})
    with synod.connect(os.environ["SYNOD_ENDPOINTS"]) as store:
        md = synod.Metadata(store)
        md.alias("net@withdrawn", None)
        md.backup("sample/backup")
        md.prune(run.id, pattern="net")
    asyncio.run(delete_model())


async def delete_model():
    async with synod.connect_async(os.environ["SYNOD_ENDPOINTS"]) as store:
        await MlflowStore(synod.AsyncMetadata(store), ARTIFACTS).registry.models.delete("net")


if __name__ == "__main__":
    write_archive(ARCHIVE, write)
