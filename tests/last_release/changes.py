"""The file that says how the code differs from what a release's tests expect, and the checks of its entries."""

import importlib
import json
import pkgutil
from pathlib import Path
from typing import Annotated

import msgspec

LISTINGS = Path(__file__).parents[1] / "formats"
PACKAGES = ("bench", "deploy", "replica", "synod")


class LeftOut(msgspec.Struct, forbid_unknown_fields=True):
    """Tests that do not run, with exactly one reason."""

    tests: list[str]
    private_name: str = ""
    corrected_result: str = ""

    def __post_init__(self):
        if bool(self.private_name) == bool(self.corrected_result):
            raise ValueError("give one reason: private_name or corrected_result")
        if whole_files := [test for test in self.tests if "::" not in test]:
            raise ValueError(f"name single tests, as FILE::TEST, not {whole_files}")


class Difference(msgspec.Struct, forbid_unknown_fields=True):
    """Results of `tests.last_release.programs` that have changed on purpose."""

    paths: list[str]
    reason: Annotated[str, msgspec.Meta(min_length=1)]


class AddedCost(msgspec.Struct, forbid_unknown_fields=True):
    """By how much the costs of `tests.last_release.costs` that match a pattern have grown on purpose."""

    path: str
    amount: int
    reason: Annotated[str, msgspec.Meta(min_length=1)]


class Changes(msgspec.Struct, forbid_unknown_fields=True):
    moved: dict[str, str] = {}
    left_out: list[LeftOut] = []
    differences: list[Difference] = []
    added_costs: list[AddedCost] = []


def read_changes(path):
    """Read the file of a release. One that has no file has no changes yet."""
    return msgspec.toml.decode(path.read_bytes(), type=Changes) if path.exists() else Changes()


def public_places():
    """Return every module, ``MODULE:NAME`` and ``MODULE:CLASS.MEMBER`` that a release made public."""
    places = set()
    for path in LISTINGS.glob("public-*.json"):
        listing = json.loads(path.read_bytes())
        places.update(listing["modules to run"], listing["imports shown"], listing.get("modules named", ()))
        for package, names in listing["names"].items():
            for name, description in names.items():
                places.update((package, f"{package}:{name}"))
                places.update(f"{package}:{name}.{member}" for member in description.get("members", ()))
    return places


def exists(place):
    try:
        pkgutil.resolve_name(place) if ":" in place else importlib.import_module(place)
    except ModuleNotFoundError as error:  # a module exists even if its optional library is not installed
        return error.name.partition(".")[0] not in {*PACKAGES, place.partition(":")[0].partition(".")[0]}
    except (ImportError, AttributeError):
        return False
    return True


def redirect_errors(moved):
    """Describe each redirect that would hide a break, is not needed, or leads nowhere."""
    public, errors = public_places(), []
    for old, new in moved.items():
        module, _, name = old.partition(":")
        if old in public:
            errors.append(f"{old} is public: keep it working in the package itself")
        elif not name and exists(old):
            errors.append(f"{old} still imports: remove the entry")
        elif name and not (module in moved or exists(module)):
            errors.append(f"{old}: its module is gone, and needs an entry too")
        elif moved.get(module) and name and exists(f"{moved[module]}:{name}"):
            errors.append(f'{old} would hide that name in {moved[module]}: drop it, or redirect {module} to ""')
        elif new and "." not in name and (":" in new) != bool(name):
            errors.append(f"{old}: a module moves to MODULE, and a name to MODULE:NAME")
        elif new and "." not in name and not exists(new):
            errors.append(f"{old} is redirected to {new}, which does not exist")
    return errors
