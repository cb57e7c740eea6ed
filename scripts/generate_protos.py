"""Generate replica/wire from protos. Run by `make protos` in the generator's own environment.

The generator is pinned to grpcio-tools 1.62: its output runs under protobuf 4.25 and under every later
release. Messages get protoc's own type stubs and services those of mypy-protobuf.
"""

import sys
from importlib.metadata import version
from importlib.resources import files
from pathlib import Path

from grpc_tools import protoc

ROOT = Path(__file__).resolve().parent.parent
MESSAGES = ("--python_out=.", "--pyi_out=.")
SERVICES = ("--grpc_python_out=.", "--mypy_grpc_out=.")
PACKAGES = {
    Path("protos/synod/v1"): (Path("replica/wire/v1"), (*MESSAGES, *SERVICES)),
    # `replica.gateways.etcd` dispatches these services itself, so they need no stubs.
    Path("protos/etcd/v3"): (Path("replica/wire/etcd"), MESSAGES),
}
"""For each directory of contracts: where its code goes, and protoc's output flags."""


def main() -> int:
    """Regenerate all packages, and return protoc's exit status."""
    return next(filter(None, (generate(*package) for package in PACKAGES.items())), 0)


def generate(source: Path, wanted: tuple[Path, tuple[str, ...]]) -> int:
    """Generate one package; the exit status is protoc's."""
    target, outputs = wanted
    contracts = sorted(path.name for path in (ROOT / source).glob("*.proto"))
    for stale in sorted((ROOT / target).glob("*_pb2*.py*")):
        stale.unlink()
    status = protoc.main(
        [
            "protoc",
            f"-I{target}={source}",
            f"-I{files('grpc_tools') / '_proto'}",
            *outputs,
            *(f"{target}/{name}" for name in contracts),
        ]
    )
    if status == 0:
        print(f"{source}: generated {len(contracts)} contracts with grpcio-tools {version('grpcio-tools')}")
    return int(status)


if __name__ == "__main__":
    sys.exit(main())
