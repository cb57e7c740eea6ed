"""The version of the installed etcd or of an etcd image, and an image built from the installed one."""

from __future__ import annotations

import re
import shutil
import subprocess
import tempfile
from functools import lru_cache
from pathlib import Path
from typing import Final

from deploy.administration.etcd import PROGRAM
from deploy.drivers.base import DriverError
from deploy.drivers.engine import docker

VERSION_TIMEOUT_S: Final = 60.0
BUILD_TIMEOUT_S: Final = 600.0


def installed_version() -> str:
    """Return the version of the ``etcd`` on the ``PATH``, or "" if there is none."""
    program = shutil.which(PROGRAM)
    return _program_version(program) if program else ""


@lru_cache(maxsize=8)
def _program_version(program: str) -> str:
    command = [program, "--version"]
    return _parse(
        subprocess.run(command, capture_output=True, text=True, check=False, timeout=VERSION_TIMEOUT_S).stdout
    )


@lru_cache(maxsize=8)
def image_version(image: str) -> str:
    """Return the version of etcd in an image, or "" if this machine cannot run it."""
    try:
        return _run_version(image)
    except DriverError:
        return ""


def build_etcd_image() -> str:
    """Build an image that holds only the installed etcd, and return its name. Raises `DriverError`."""
    program = shutil.which(PROGRAM)
    if program is None:
        raise DriverError("the program etcd is not installed: name an image with --etcd-image")
    return _build(program)


@lru_cache(maxsize=8)
def _build(program: str) -> str:
    image = f"synod-etcd:{_program_version(program).replace('+', '-')}"
    files = {f"/usr/local/bin/{PROGRAM}": program, **{path: path for path in _libraries(program)}}
    with tempfile.TemporaryDirectory(prefix="synod-etcd-") as context:
        for inside, source in files.items():
            path = Path(context, "root", inside.lstrip("/"))
            path.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(source, path)
        Path(context, "Dockerfile").write_text("FROM scratch\nCOPY root /\n")
        docker("build", "--quiet", "--force-rm", "--tag", image, context, timeout_s=BUILD_TIMEOUT_S)
    try:
        _run_version(image)
    except DriverError as error:
        raise DriverError(f"{program} does not run in a container ({error}): name an image with --etcd-image") from None
    return image


def _libraries(program: str) -> list[str]:
    """Return the paths of the program's shared libraries and loader; none if it is static."""
    if shutil.which("ldd") is None:
        return []
    listed = subprocess.run(["ldd", program], capture_output=True, text=True, check=False, timeout=VERSION_TIMEOUT_S)
    return re.findall(r"(/\S+) \(0x", listed.stdout)


def _run_version(image: str) -> str:
    docker("image", "inspect", "--format", "{{.Id}}", image)  # `docker run` would pull a missing image
    return _parse(docker("run", "--rm", "--network", "none", "--entrypoint", PROGRAM, image, "--version"))


def _parse(output: str) -> str:
    """Return the last word of the first line, as in ``etcd Version: 3.5.16``."""
    return output.partition("\n")[0].rpartition(" ")[2]
