"""Loads a replica's configuration by merging a TOML file, environment variables and command-line flags."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import msgspec

from replica.consensus.interface import ConfigurationError
from replica.files.textfiles import TextFileError, parse_scalar, read_toml
from replica.storage.data_directory import is_formatted, resolve_cluster

from .fields import NodeConfig
from .memory import lowered_limits
from .replacements import with_stored_ids
from .validation import validate

ENVIRONMENT_PREFIX = "SYNOD_"


def load_config(
    path: str | Path | None = None,
    *,
    environment: Mapping[str, str] | None = None,
    flags: Mapping[str, object] | None = None,
    initial: bool = False,
) -> NodeConfig:
    """Load, merge and validate a configuration. Raises `ConfigurationError`.

    ``flags`` maps the path of a field (``"listen.peer"``) to its value, or to the value as text. ``initial``
    is for a caller that replaces the data directory: under ``initial_ids``, the id that is stored there is ignored.
    """
    merged: dict[str, Any] = {}
    if path is not None:
        merged = _read_file(Path(path))
    named = "cluster" in merged or "cluster" in (flags or {})
    for field_path, kind in _fields(NodeConfig):
        variable = variable_of(field_path)
        text = (environment or {}).get(variable)
        if text is not None:
            if field_path == "cluster" and "cluster" not in (flags or {}) and merged.get("cluster", text) != text:
                raise ConfigurationError(
                    f"cluster: {path} says {merged['cluster']!r}, and {variable} says {text!r}, which may be meant for "
                    "`synod cluster`, where it names a directory: unset it, or pass --cluster"
                )
            _insert(merged, field_path, _parse(field_path, kind, text, f" (from {variable})"))
    kinds = dict(_fields(NodeConfig))
    for field_path, value in (flags or {}).items():
        if field_path not in kinds:
            raise ConfigurationError(f"{field_path}: there is no such field (there are: {', '.join(kinds)})")
        _insert(merged, field_path, _parse(field_path, kinds[field_path], value, ""))
    if isinstance(limits := merged.setdefault("limits", {}), dict):
        merged["limits"] = lowered_limits() | limits
    try:
        config = msgspec.convert(merged, NodeConfig, str_keys=True)
    except msgspec.ValidationError as error:
        raise ConfigurationError(_rephrase(error)) from None
    validate(config)
    if not named and _looks_like_directory(config.cluster) and not is_formatted(Path(config.data)):
        raise ConfigurationError(
            f"cluster: {variable_of('cluster')} says {config.cluster!r}, a directory meant for `synod cluster`: pass "
            "--cluster NAME"
        )
    if _would_found_again(config, flags or {}):
        config = msgspec.structs.replace(config, bootstrap=False)
    if config.initial_ids and not initial:
        config = with_stored_ids(config)
    return msgspec.structs.replace(config, cluster=resolve_cluster(Path(config.data), config.cluster))


def _would_found_again(config: NodeConfig, flags: Mapping[str, object]) -> bool:
    """Return True if ``bootstrap`` is a standing setting of a sole founder, which must not take effect.

    A file or a variable outlives the first start. Other founders refuse a member whose disk was lost, but a sole
    founder needs no consent, so it would serve an empty store under the cluster's name. It needs the flag.
    """
    return config.bootstrap and len(config.members) == 1 and "bootstrap" not in flags


def _looks_like_directory(cluster: str) -> bool:
    """Return True if a cluster name looks like the directory of a local cluster."""
    return cluster.startswith("~") or Path(cluster).is_absolute() or Path(cluster, "cluster.json").is_file()


def variable_of(field_path: str) -> str:
    """Return the name of a field's environment variable."""
    return ENVIRONMENT_PREFIX + field_path.replace(".", "_").upper()


def variables() -> list[str]:
    """Return the names of all configuration environment variables."""
    return [variable_of(field_path) for field_path, _ in _fields(NodeConfig)]


def _read_file(path: Path) -> dict[str, Any]:
    try:
        return read_toml(path)
    except OSError as error:
        raise ConfigurationError(
            f"config: {path} cannot be read: {error.strerror or error} (name another file with --config)"
        ) from None
    except TextFileError as error:
        raise ConfigurationError(f"config: {error}") from None


_struct_fields = cache(msgspec.structs.fields)  # each call evaluates all annotations


def _fields(kind: Any, prefix: str = "") -> Iterator[tuple[str, Any]]:
    for field in _struct_fields(kind):
        if isinstance(field.type, type) and issubclass(field.type, msgspec.Struct):
            yield from _fields(field.type, f"{prefix}{field.name}.")
        else:
            yield prefix + field.name, field.type


def _insert(target: dict[str, Any], path: str, value: Any) -> None:
    *parents, name = path.split(".")
    for parent in parents:
        inner = target.setdefault(parent, {})
        if not isinstance(inner, dict):
            raise ConfigurationError(f"{parent}: expected a table")
        target = inner
    target[name] = value


def _parse(path: str, kind: Any, value: object, origin: str) -> Any:
    if not isinstance(value, str):
        return value
    if kind == list[str]:
        with suppress(msgspec.DecodeError, UnicodeEncodeError):  # as JSON, an item may have commas
            return msgspec.json.decode(value, type=list[str])
        return [part.strip() for part in value.split(",") if part.strip()]
    if path == "members":
        return _parse_members(value, origin)
    if path == "listeners":
        return [_parse_listener(part, origin) for part in value.split(";") if part.strip()]
    if path in {"protocol.options", "protocol.timeout_overrides"}:
        return _parse_options(path, value, origin)
    try:
        return msgspec.convert(value, kind, strict=False)
    except msgspec.ValidationError as error:
        raise ConfigurationError(f"{path}: {_lower_first(str(error))}{_list_choices(path)}{origin}") from None


def _parse_members(text: str, origin: str) -> list[dict[str, Any]]:
    members = []
    for part in filter(None, (part.strip() for part in text.split(","))):
        replica, equals, rest = part.partition("=")
        addresses, _, place = rest.partition("@")
        peer, _, client = addresses.partition("/")
        region, _, zone = place.partition("/")
        if not equals or not replica.isdecimal() or not peer:
            raise ConfigurationError(f"members: {part!r} is not ID=PEER[/CLIENT][@REGION[/ZONE]]{origin}")
        members.append({"replica": int(replica), "peer": peer, "client": client, "region": region, "zone": zone})
    return members


def _parse_listener(text: str, origin: str) -> dict[str, Any]:
    listen, members = [], {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        replica, equals, address = part.partition("=")
        if not equals:
            listen.append(part)
        elif not replica.isdecimal() or replica in members:
            raise ConfigurationError(f"listeners: {part!r} is not ID=ADDRESS with an id of its own{origin}")
        else:
            members[replica] = address
    return {"listen": ",".join(listen), "members": members}


def _parse_options(path: str, text: str, origin: str) -> dict[str, int | float | str | bool]:
    options: dict[str, int | float | str | bool] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        name, equals, value = part.partition("=")
        if not equals or not name:
            raise ConfigurationError(f"{path}: {part!r} is not NAME=VALUE{origin}")
        options[name] = parse_scalar(value)
    return options


def spell(value: float | str | bool) -> str:
    """Format an option value; the inverse of `parse_scalar`."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def _rephrase(error: msgspec.ValidationError) -> str:
    """Move the field's path from the end of a msgspec message ("… - at `$.listen.peer`") to the front."""
    message, _, path = str(error).partition(" - at `")
    path = path.removesuffix("`").removeprefix("$").removeprefix(".")
    message = message.replace("`", "")
    for opening in ("Object missing required field ", "Object contains unknown field "):
        if message.startswith(opening):
            name = message.removeprefix(opening)
            missing = opening.startswith("Object missing")
            what = "is required and was not given" if missing else f"there is no such field{_list_fields(path)}"
            return f"{path}.{name}: {what}" if path else f"{name}: {what}"
    return f"{path or 'config'}: {_lower_first(message)}{_list_choices(path)}"


def _list_choices(path: str) -> str:
    """List the values of a field that allows only certain ones, for an error message."""
    kind = dict(_fields(NodeConfig)).get(path)
    return f"; choose from {', '.join(get_args(kind))}" if get_origin(kind) is Literal else ""


def _list_fields(path: str) -> str:
    """List the fields of the table at a path such as ``listen`` or ``members[0]``, for an error message."""
    kind: Any = NodeConfig
    for part in filter(None, path.split(".")):
        name, is_element, _ = part.partition("[")
        kind = next((field.type for field in msgspec.structs.fields(kind) if field.name == name), None)
        if is_element:
            kind = next(iter(get_args(kind)), None)
        if not (isinstance(kind, type) and issubclass(kind, msgspec.Struct)):
            return ""
    return f" (there are: {', '.join(field.name for field in msgspec.structs.fields(kind))})"


def _lower_first(message: str) -> str:
    return message[:1].lower() + message[1:].replace("`", "")
