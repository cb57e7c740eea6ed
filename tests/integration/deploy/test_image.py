"""The image has what the manual's commands need, and its dependencies install on both architectures."""

import re
import shutil
import subprocess
import sys
import tomllib

import pytest

from deploy.containers.image import EXTRAS, SOURCES
from tests.support.containers import PROJECT, PYTHON, collect_wheels, engine, image_skip_reason

PIP = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]

COMPILED = {"x86_64": (), "aarch64": ("hdrhistogram",)}
"""The dependencies without a wheel on Linux. The manual names them."""

DEMO_EXTRAS = re.search(r"EXTRAS_demo := (.+)", (PROJECT / "Makefile").read_text())[1]


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("architecture", COMPILED)
@pytest.mark.parametrize("extras", [EXTRAS, DEMO_EXTRAS], ids=["image", "demo"])
def test_every_other_dependency_has_a_wheel(tmp_path, extras, architecture):
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]
    optional = [each for name in extras.split(",") for each in project["optional-dependencies"][name]]
    wanted = [each for each in (*project["dependencies"], *optional) if not each.startswith(COMPILED[architecture])]
    platforms = [
        f"--platform=manylinux{glibc}_{architecture}" for glibc in ("2014", *(f"_2_{n}" for n in range(17, 37)))
    ]
    options = ["--dry-run", f"--target={tmp_path}", "--only-binary=:all:", f"--python-version={PYTHON}", *platforms]
    subprocess.run([*PIP, "install", *options, *wanted], check=True)


@pytest.mark.docker
@pytest.mark.timeout(2400)
def test_the_image_issues_certificates_and_has_the_drivers_of_s3_and_postgresql(image):
    run = ("run", "--rm", "--network=none")
    assert "console.pem" in engine(*run, image, "certs", "/data", "--server", "console")
    imports = "import synod.filestore.s3, synod.metadata.mlflow.importer.postgresql"
    engine(*run, "--entrypoint=python3", image, "-c", imports)


@pytest.mark.docker
@pytest.mark.timeout(2400)
def test_a_dependency_without_a_wheel_is_compiled_and_the_compiler_stays_out_of_the_image(tmp_path):
    """As on ARM64. The build installs the compiler from Debian."""
    if reason := image_skip_reason():
        pytest.skip(reason)
    for name in (*SOURCES, ".dockerignore"):
        (shutil.copytree if (PROJECT / name).is_dir() else shutil.copy)(PROJECT / name, tmp_path / name)
    wheels = collect_wheels(tmp_path / "deploy" / "wheels", "load")
    next(wheels.glob("hdrhistogram*.whl")).unlink()
    download = ["download", f"--dest={wheels}", "--no-binary=hdrhistogram", "hdrhistogram", "wheel"]
    subprocess.run([*PIP, *download], check=True)
    image, recipe = "synod:test-compiled", tmp_path / "deploy" / "Dockerfile"
    engine("build", "--force-rm", "--build-arg=EXTRAS=load", f"--file={recipe}", f"--tag={image}", str(tmp_path))
    try:
        check = "! command -v gcc && python3 -c 'import bench.results.histograms as h; h.new_histogram().encode()'"
        engine("run", "--rm", "--network=none", "--entrypoint=sh", image, "-ec", check)
    finally:
        engine("image", "rm", image)
