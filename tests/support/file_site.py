"""A console and a native client on one store in this process, with the file operations of both APIs."""

import asyncio
import itertools
import re
from pathlib import Path

from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.tracking.artifacts.tree_downloads import TreeSelector
from tests.support.mlflow_routes import API, FILES


class Refused(Exception):
    """The console has answered with an error: its status and message."""


def read_tree(path):
    """Return the bytes of a file, or those of a directory's files by name."""
    if path.is_file():
        return path.read_bytes()
    return {str(file.relative_to(path)): file.read_bytes() for file in path.rglob("*") if file.is_file()}


class FileSite:
    def __init__(self, http, md, root, scratch):
        self.http, self.md, self.root = http, md, root
        self.mlflow = MlflowStore(md, str(root))
        self._paths = (Path(scratch, f"scratch-{number}") for number in itertools.count())

    async def request(self, method, url, **arguments):
        response = await self.http.request(method, url, **arguments)
        if not response.is_success:
            raise Refused(f"{response.status_code} {response.json()['message']}")
        return response

    async def call(self, method, route, **fields):
        return (await self.request(method, API + route, **{"params" if method == "GET" else "json": fields})).json()

    async def new_run(self):
        """Create a run through MLflow's API, and return its native id."""
        created = await self.call("POST", "runs/create", experiment_id="0")
        return (await self.md.by_external_id(created["run"]["info"]["run_id"])).id

    async def log(self, run, name, content):
        """Log bytes, or a directory given as a dictionary, as a training does. Without a run, in a new one."""
        path = next(self._paths)
        for inner, each in content.items() if isinstance(content, dict) else [("", content)]:
            (path / inner).parent.mkdir(parents=True, exist_ok=True)
            (path / inner).write_bytes(each)
        async with self.md.resume(run, reopen=True) if run else self.md.execution("synod.run") as training:
            await training.log_artifact(path, name)
        return training.id

    async def uri(self, run, name=""):
        info = await self.call("GET", "runs/get", run_id=(await self.md.get(run)).mlflow_id)
        return f"{info['run']['info']['artifact_uri']}/{name}".removesuffix("/")

    async def file(self, method, uri, content=None):
        return (await self.request(method, FILES + uri.removeprefix("mlflow-artifacts:"), content=content)).content

    async def put(self, run, name, content):
        await self.file("PUT", await self.uri(run, name), content)

    async def register(self, run, name, source=None):
        """Register a run's path as the next version of ``net``, and return that version's name."""
        await self.http.post(API + "registered-models/create", json={"name": "net"})
        run_id = (await self.md.get(run)).mlflow_id
        source = source or f"runs:/{run_id}/{name}"
        created = await self.call("POST", "model-versions/create", name="net", source=source, run_id=run_id)
        return f"net@{created['model_version']['version']}"

    async def native(self, ref, name=None):
        """Download a version, or a path of a run, as `synod.download` does."""
        selector = TreeSelector(self.md, await self.md.revision(), str(self.root), None)
        if name is None:
            found = await selector.of_artifact(await self.md.resolve(ref))
        else:
            found = await selector.of_run(await self.md.get(ref), name)
        return read_tree(await asyncio.to_thread(fetch_files, found, next(self._paths), None))

    async def download_uri(self, version):
        name, _, number = version.partition("@")
        uri = (await self.call("GET", "model-versions/get-download-uri", name=name, version=number))["artifact_uri"]
        if match := re.fullmatch(r"runs:/(\w+)/?(.*)", uri):
            return await self.uri(await self.mlflow.runs.identify(match[1]), match[2])
        return uri

    async def proxied(self, uri):
        """Download a file or directory as MLflow's client does."""
        listing = await self.request("GET", FILES, params={"path": uri.removeprefix("mlflow-artifacts:/")})
        if not (entries := listing.json().get("files")):
            return await self.file("GET", uri)
        files = {}
        for entry in entries:
            found = await self.proxied(f"{uri}/{entry['path']}")
            assert entry["is_dir"] == isinstance(found, dict)
            inner = found if entry["is_dir"] else {"": found}
            files |= {f"{entry['path']}/{name}".removesuffix("/"): content for name, content in inner.items()}
        return files

    async def tree(self, run, name="."):
        """Return a path of a run, which both APIs must deliver alike."""
        found = await self.native(run, name)
        assert await self.proxied(await self.uri(run, name.removeprefix("."))) == found
        return found

    async def version(self, version):
        """Return the files of a version, which has a digest. Both APIs and the browser must deliver them alike."""
        found, artifact = await self.native(version), await self.md.resolve(version)
        assert artifact.digest
        files = await self.proxied(await self.download_uri(version))
        assert files == found or [found] == list(files.values())
        for name, content in files.items():
            assert (await self.http.get(f"/files/{artifact.id}", params={"path": name})).content == content
        return found
