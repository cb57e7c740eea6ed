"""Install the programs that `make test-peers` tests Synod against, into ``.peers`` of this checkout.

    python scripts/install_peers.py [--latest] [PEER ...]

Each peer gets a directory, and its programs are linked into ``.peers/bin``, which the tests put on their ``PATH``.
Everything comes from the sources that this machine's apt, conda and pip are configured with. Only the browser is a
system package: it is installed after a question, or without one if ``CI`` is ``true``.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

PEERS_DIRECTORY = Path(__file__).resolve().parents[1] / ".peers"

CONSTRAINTS_DIRECTORY = Path(__file__).resolve().with_name("peer-constraints")
"""``NAME.txt`` has the tested versions of what that peer needs from PyPI. `make constraints` writes these files."""

ETCD_PROGRAMS = ("etcd", "etcdctl", "etcdutl")
ETCD_SUITES = {"debian": ("trixie", "sid"), "ubuntu": ("resolute", "devel")}
"""The release of each distribution that has the pinned etcd, and the one with its latest. conda-forge has only 3.4."""


class InstallError(Exception):
    """A peer could not be installed. The message says what to do."""


def run(*command: str | Path, cwd: Path | None = None) -> str:
    """Run a command and return its standard output. Raises `InstallError` with its last output."""
    result = subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if result.returncode:
        raise InstallError(f"`{shlex.join(map(str, command))}` failed:\n{(result.stdout + result.stderr)[-3000:]}")
    return result.stdout


def read_os_release() -> dict[str, str]:
    """Return the fields of ``/etc/os-release``; none on a system without it."""
    try:
        return platform.freedesktop_os_release()
    except OSError:
        return {}


def read_version(program: str) -> str:
    """Return the version of a program on the ``PATH``, or an empty string if it is missing or does not run."""
    try:
        match = re.search(r"\d+(\.\d+)+", run(program, "--version"))
    except (OSError, InstallError):
        return ""
    return match[0] if match else ""


def link(directory: Path, name: str, target: str | Path) -> None:
    """Make ``directory/bin/name`` a symbolic link to ``target``."""
    path = directory / "bin" / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    path.symlink_to(target)


def install_from_conda_forge(directory: Path, packages: Sequence[str]) -> None:
    """Create a conda environment."""
    conda = next(filter(None, map(shutil.which, ("micromamba", "mamba", "conda"))), None)
    if conda is None:
        raise InstallError("it comes from conda-forge: put micromamba, mamba or conda on the PATH")
    # Not --quiet, under which micromamba does not say why it fails.
    run(conda, "create", "--yes", "--prefix", directory, "--override-channels", "-c", "conda-forge", *packages)


def install_from_pypi(directory: Path, packages: Sequence[str]) -> None:
    """Create a virtual environment. Modules are compiled when first imported, because most never are."""
    run(sys.executable, "-m", "venv", "--upgrade-deps", directory)  # the bundled pip takes twice as long
    run(directory / "bin/python", "-m", "pip", "install", "--quiet", "--no-compile", *packages)


def install_pytorch(directory: Path, packages: Sequence[str]) -> None:
    """Take Python and PyTorch from conda-forge, whose build has no CUDA libraries, and the rest from PyPI."""
    install_from_conda_forge(directory, packages[:3])
    run(directory / "bin/python", "-m", "pip", "install", "--quiet", "--no-compile", *packages[3:])


def install_patroni(directory: Path, packages: Sequence[str]) -> None:
    """Give Patroni a Python of its own. It never runs as root, and may be unable to read root's interpreter."""
    install_from_conda_forge(directory, [packages[0], "pip"])
    run(directory / "bin/python", "-m", "pip", "install", "--quiet", *packages[1:])


def install_old_sqlite(directory: Path, packages: Sequence[str]) -> None:
    """Add ``stubs.so``, with two functions that a Python built for a later SQLite links, and Synod never calls."""
    install_from_conda_forge(directory, ["--no-deps", *packages])
    stubs = [f"void sqlite3_{name}(void) {{ __builtin_trap(); }}\n" for name in ("serialize", "deserialize")]
    (directory / "stubs.c").write_text("".join(stubs))
    run("cc", "-shared", "-fPIC", "stubs.c", "-o", "stubs.so", cwd=directory)


def install_etcd(directory: Path, packages: Sequence[str]) -> None:
    """Unpack etcd from another release of this distribution, without root and without changing the system's apt."""
    version = packages[0].partition("==")[2]
    if version and read_version("etcd") == version and all(map(shutil.which, ETCD_PROGRAMS)):
        for program in ETCD_PROGRAMS:
            link(directory, program, Path(shutil.which(program)).resolve())
        return
    system = read_os_release()
    remedy = f"put {', '.join(ETCD_PROGRAMS)} of release {version or '3.5'} on the PATH"
    if system.get("ID") not in ETCD_SUITES:
        raise InstallError(f"it can be downloaded only on Debian and Ubuntu: {remedy}")
    listing = ("apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)")
    archives = run(*listing, f"Release: {system.get('VERSION_CODENAME')}", "Component: main").split()
    suite = ETCD_SUITES[system["ID"]][0 if version else 1]
    component = "universe" if system["ID"] == "ubuntu" else "main"
    keyring = f"/usr/share/keyrings/{system['ID']}-archive-keyring.gpg"
    problems = []
    for archive in dict.fromkeys(archives):  # third parties use the same code name, but not the same key
        try:
            unpack_debs(directory, f"deb [signed-by={keyring}] {archive} {suite} {component}", packages)
        except InstallError as error:
            problems.append(str(error))
        else:
            (directory / "bin").symlink_to("usr/bin")
            return
    raise InstallError("\n".join((f"no archive in apt's sources has it: {remedy}", *problems)))


def unpack_debs(directory: Path, source: str, packages: Sequence[str]) -> None:
    """Download packages from one apt source, with lists of its own, and unpack them."""
    with tempfile.TemporaryDirectory() as name:
        state = Path(name)
        (state / "lists/partial").mkdir(parents=True)
        (state / "sources.list").write_text(f"{source}\n")
        apt = ["apt-get", "-q", "-oAcquire::Retries=3", "-oAcquire::Languages=none", "-oDir::Etc::SourceParts=-"]
        apt += [f"-oDir::Etc::SourceList={state}/sources.list", f"-oDir::State::Lists={state}/lists"]
        # The hooks of `update` refresh the system's caches.
        (state / "apt.conf").write_text("#clear APT::Update;\n#clear Acquire::IndexTargets::deb::DEP-11;\n")
        apt += [f"-oDir::Cache={state}", f"-c{state}/apt.conf"]
        run(*apt, "update", "--error-on=any")
        # Any revision of the pinned release: an archive drops a package when it is rebuilt.
        patterns = [re.sub(r"==(.+)", r"=\1-*", package.partition(">=")[0]) for package in packages]
        run(*apt, "download", *patterns, cwd=state)
        for package in state.glob("*.deb"):
            run("dpkg-deb", "--extract", package, directory)


def find_browser() -> str | None:
    """Return the installed Chromium or Chrome that has the major version of the installed chromedriver."""
    if major := read_version("chromedriver").partition(".")[0]:
        for name in ("google-chrome", "chromium", "chromium-browser"):
            if read_version(name).startswith(f"{major}."):
                return shutil.which(name)
    return None


def install_browser(directory: Path, packages: Sequence[str]) -> None:
    """Link the system's browser and its driver, installing them on Debian if they are missing."""
    if find_browser() is None and read_os_release().get("ID") == "debian":
        install_system_packages(packages)
    if (browser := find_browser()) is None:
        raise InstallError("put Chromium or Chrome on the PATH, with a chromedriver of the same version")
    link(directory, "chromium", browser)
    link(directory, "chromedriver", shutil.which("chromedriver"))


def install_system_packages(packages: Sequence[str]) -> None:
    """Install packages with apt, in CI or with the user's consent."""
    apt = [*(["sudo"] if os.geteuid() else []), "env", "DEBIAN_FRONTEND=noninteractive", "apt-get"]
    command = [*apt, "install", "--yes", "--no-install-recommends", *packages]
    if os.environ.get("CI") != "true":
        answer = input(f"Run `{shlex.join(command)}`? [y/N] ") if sys.stdin and sys.stdin.isatty() else ""
        if answer.strip().lower() not in {"y", "yes"}:
            raise InstallError(f"it needs system packages, and none was installed. Run: {shlex.join(command)}")
    run(*apt, "-oAcquire::Retries=3", "update")
    run(*command, "-oAcquire::Retries=3", "-oDPkg::Lock::Timeout=120")


@dataclass(frozen=True)
class Peer:
    """A program to test against: how it is installed, its packages, and the programs that go on the ``PATH``."""

    installer: Callable[[Path, Sequence[str]], None]
    packages: tuple[str, ...]
    programs: tuple[str, ...] = ()
    default: bool = True


PEERS = {
    "etcd": Peer(install_etcd, ("etcd-server==3.5.16", "etcd-client==3.5.16"), ETCD_PROGRAMS),
    "kubernetes": Peer(
        install_from_conda_forge,
        ("kubernetes-server==1.34.3", "kubernetes-client==1.34.3"),
        ("kube-apiserver", "kube-controller-manager", "kubectl", "kubelet", "kube-scheduler", "kube-proxy"),
    ),
    "helm": Peer(install_from_conda_forge, ("kubernetes-helm==4.2.0",), ("helm",)),
    "s3": Peer(install_from_conda_forge, ("seaweedfs==4.18",), ("weed",)),
    "mlflow": Peer(
        install_from_pypi,
        ("mlflow==3.19.0", "scikit-learn", "matplotlib", "psycopg[binary]", "opentelemetry-exporter-otlp-proto-http"),
    ),
    # Its tests also import this interpreter's packages, so it has the same version.
    "pytorch": Peer(
        install_pytorch,
        (
            *(f"python={sys.version_info.major}.{sys.version_info.minor}", "pytorch-cpu==2.13.0", "torchvision"),
            *("transformers==5.27.1", "timm==1.0.32", "onnx==1.24.0", "onnxruntime==1.32.0"),
            *("lightning==2.6.6", "accelerate==1.16.0"),
            *("tensorboard==2.22.0", "tensorboardX==2.6.5"),
        ),
    ),
    # Not pinned: a distribution withdraws each build of its browser with the next security update.
    "browser": Peer(install_browser, ("chromium", "chromium-driver"), ("chromium", "chromedriver")),
    # An optimised build of the oldest supported Python, on which .ci/run tests.
    "python": Peer(install_from_conda_forge, ("python=3.11",), default=False),
    # The image's Python. Its pinned NumPy is newer, and has stricter types.
    "python-image": Peer(install_from_conda_forge, ("python=3.14",), default=False),
    # Only slow tests use the following.
    "mlflow2": Peer(install_from_pypi, ("mlflow~=2.22.5", "sqlalchemy<2.1"), default=False),  # 2.1 breaks its server
    "mlflow-torch": Peer(
        install_from_pypi, ("mlflow==3.19.0", "torch", "transformers", "accelerate", "lightning"), default=False
    ),
    "postgresql": Peer(install_from_conda_forge, ("postgresql==18.6",), default=False),
    "patroni": Peer(install_patroni, ("python=3.11", "patroni[etcd3]==4.1.6", "psycopg[binary]"), default=False),
    "mysql": Peer(install_from_conda_forge, ("mysql-server==9.6.0", "pymysql"), default=False),
    "old-sqlite": Peer(install_old_sqlite, ("sqlite==3.26.0",), default=False),
    "traefik": Peer(install_from_conda_forge, ("traefik==3.7.1",), ("traefik",), default=False),
    "compose": Peer(install_from_conda_forge, ("docker-compose==5.5.1",), ("docker-compose",), default=False),
    "coredns": Peer(install_from_conda_forge, ("coredns==1.8.4",), ("coredns",), default=False),
}


def install(name: str, peer: Peer, root: Path, *, latest: bool = False) -> None:
    """Install a peer under ``root``, unless its pinned packages are there. Raises `InstallError`."""
    # Without the lower bound, conda's solver may choose a release before the pinned one.
    packages = [package.replace("==", ">=") if latest else package for package in peer.packages]
    directory = root / name
    stamp, description = directory / ".installed", " ".join(packages)
    constraints = CONSTRAINTS_DIRECTORY / f"{name}.txt"
    pinned = description
    if not latest and constraints.exists():
        packages.append(f"--constraint={constraints}")
        pinned += f"\n{constraints.read_text()}"
    intact = all((root / "bin" / program).exists() for program in peer.programs)
    if not latest and intact and stamp.exists() and stamp.read_text() == pinned:
        return
    print(f"Installing {description} into {directory}", flush=True)
    shutil.rmtree(directory, ignore_errors=True)
    root.mkdir(exist_ok=True)
    peer.installer(directory, packages)
    for program in peer.programs:
        if not (directory / "bin" / program).exists():
            raise InstallError(f"{program} is not in {description}")
        link(root, program, Path("..", name, "bin", program))
    stamp.write_text(pinned)


def main() -> int:
    """Install the named peers or the default ones, and report all that failed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="PEER", help=f"any of: {', '.join(PEERS)}")
    parser.add_argument("--latest", action="store_true", help="install the latest versions instead of the pinned ones")
    arguments = parser.parse_args()
    if unknown := sorted(set(arguments.names) - set(PEERS)):
        parser.error(f"unknown peer {', '.join(unknown)}; choose from {', '.join(PEERS)}")
    status = 0
    for name in arguments.names or [name for name, peer in PEERS.items() if peer.default]:
        try:
            install(name, PEERS[name], PEERS_DIRECTORY, latest=arguments.latest)
        except (InstallError, OSError) as error:
            print(f"{name} was not installed: {error}", file=sys.stderr)
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
