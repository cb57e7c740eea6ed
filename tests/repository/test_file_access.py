"""No code of the store opens an address from a record unless it asks `storage.file_access`, or has a reason."""

import ast
from pathlib import Path

SYNOD = Path(__file__).resolve().parents[2] / "synod"
PACKAGES = ("metadata", "console", "complete_backup", "cli/md")

OPENERS = {
    *(
        "Source",
        "StoredDirectory",
        "FileSet",
        "file_set",
        "Data",
        "source_of",
        "read_files",
        "read_manifest",
        "url_to_fs",
    ),
    *("list_stored_files", "verify_files", "fetch_files", "list_selection", "with_digests", "download", "describe"),
}
"""The functions and classes through which an address becomes a file."""

ASK = {
    "complete_backup/files": {"require_inside"},
    "console/artifacts/scope": {"may_read", "ForeignFileFinder"},
    "console/mlflow/model_moves": {"allows_sharing"},
    "console/mlflow/version_copies": {"allows_sharing"},
    "console/mlflow/version_files": {"allows_sharing"},
    "metadata/assets/pinned_files": {"is_own_upload", "is_foreign", "may_read_known", "require_inside"},
    "metadata/transfer/backup/creation": {"ForeignFileFinder", "require_inside"},
    "metadata/transfer/backup/placement": {"find_root"},
    "metadata/transfer/backup/restoration": {"require_inside"},
    "metadata/maintenance/file_check": {"find_root"},
    "metadata/maintenance/space/collector": {"may_delete", "is_in_roots"},
    "metadata/maintenance/space/gc": {"owns_store"},
    "metadata/mlflow/exporter/allowed_files": {"may_read", "may_read_known", "ForeignFileFinder"},
    "metadata/mlflow/exporter/source": {"check_artifact", "check_selection", "require_directory"},
    "metadata/traces/files": {"owns_store"},
    "metadata/uploads/manifests": {"require_inside"},
}
"""The modules that act for a store, and the rules that each must call, directly or through one of the others."""

EXEMPT = {
    "It is one of the openers, or the rules.": {
        *("metadata/assets/stored_files", "metadata/storage/file_access", "metadata/storage/file_storage"),
        *("metadata/tracking/artifacts/files", "metadata/tracking/artifacts/tree_downloads"),
    },
    "The files go only to the caller, who reads them with its own rights.": {
        *("cli/md/tracking", "metadata/assets/contents", "metadata/api/fluent", "metadata/api/logged_run"),
        "metadata/tracking/capture/logs",
    },
    "The caller has named the address, and no record has.": {
        *("complete_backup/visibility", "metadata/transfer/backup/repository", "metadata/storage/artifact_root"),
        *("metadata/tracking/artifacts/file_copies", "metadata/mlflow/importer/artifacts"),
    },
    "The path follows from the store's key prefix, or comes from `TraceFiles`.": {
        *(
            "metadata/transfer/backup/trace_files",
            "metadata/maintenance/space/pinned_copies",
            "metadata/maintenance/teams/files",
            "metadata/storage/claims",
        ),
    },
    "It only measures or compares files, and passes on no content.": {
        *("metadata/transfer/backup/occupancy", "metadata/maintenance/relocation", "metadata/maintenance/space/usage"),
        *("console/artifacts/pinned", "console/mlflow/version_downloads", "metadata/maintenance/space/remains"),
        *("console/artifacts/recorded_digests", "metadata/maintenance/space/shared_files"),
    },
    "A console serves a path of its root to the caller, within `ArtifactScope` or `DataRoots`.": {
        *("console/artifacts/file_api", "console/artifacts/root", "console/mlflow/uploads", "console/pages/data"),
        *("console/artifacts/data_roots", "console/tables/data_previews"),
    },
}


def read_calls(path):
    """Return the openers that a module calls or passes on, and the names of everything that it calls."""
    tree = ast.parse(path.read_text())
    imported = {
        alias.asname or alias.name: alias.name
        for node in ast.walk(tree)
        if isinstance(node, ast.ImportFrom) and node.module.startswith(("synod.datasets", "synod.metadata"))
        for alias in node.names
    }
    used = [each for node in ast.walk(tree) if isinstance(node, ast.Call) for each in (node.func, *node.args)]
    names = {imported[node.id] for node in used if isinstance(node, ast.Name) and node.id in imported}
    methods = {node.attr for node in used if isinstance(node, ast.Attribute)}
    return (names | (methods & {"url_to_fs"})) & OPENERS, names | methods


def test_every_path_to_a_users_address_asks_the_rules_or_has_a_reason():
    modules = {
        path.relative_to(SYNOD).with_suffix("").as_posix(): read_calls(path)
        for package in PACKAGES
        for path in (SYNOD / package).rglob("*.py")
    }
    exempt = set().union(*EXEMPT.values())
    assert {name for name, (openers, _) in modules.items() if openers} - ASK.keys() - exempt == set()
    assert {name: missing for name, rules in ASK.items() if (missing := rules - modules[name][1])} == {}
    assert exempt <= modules.keys()


def test_no_other_module_derives_whose_a_directory_is():
    """The others that use a prefix's tag only name new directories, or confine a console's caller."""
    users = {
        path.relative_to(SYNOD).with_suffix("").as_posix()
        for path in SYNOD.rglob("*.py")
        if "prefix_tag(" in path.read_text()
    }
    assert users == {
        *("metadata/storage/file_access", "metadata/storage/file_paths", "metadata/storage/identity"),
        *("metadata/tracking/artifacts/files", "metadata/maintenance/teams/files", "console/artifacts/scope"),
    }
