"""The keys and records of protected aliases and stages. No I/O.

A store's writers own every key under its prefix. These keys lie under `replica.access.teams.protected_keys`, where the
replicas let them read, and only maintainers write.

| Key | Value |
| --- | --- |
| ``policy`` | `ProtectionPolicy`. Every change of a pin rewrites it, so one condition on it covers them all |
| ``p/MODEL POINTER`` | `PinRecord`: what an alias or a stage points at |
| ``v/ID`` | `PinnedVersion`: a version as it was when it was pinned, with the URI of its copy |
| ``n/MODEL NUMBER`` | that id |
| ``c/COPY`` | `CopyRecord`: the state of a directory in `pinned_directory`. Its name begins with its job's |
| ``l/JOB/LEASE`` | the queue of the lock of a `CopyJob` |
| ``adopted/STORE/ID`` | empty; see `synod.metadata.objects.adoptions` |
"""

from __future__ import annotations

import hashlib
import secrets
from typing import Any, Final, Literal, NamedTuple, Self, TypeAlias

import msgspec

from replica.access.teams import protected_keys
from replica.client import KeyValue
from replica.text.asset_names import split_name
from synod.metadata.model import PROMPT_TAG, Artifact, Asset, Promotion, ProtectionRule, asset_name_of
from synod.metadata.storage.codec import decode_object, encode
from synod.metadata.storage.keys import encode_text, hexadecimal

FORMAT: Final = 1

ONLY_MODELS: Final = "*"
"""The stored ``model`` of a rule with ``models_only``; no rule may name it."""

JOB_DIGITS: Final = 16
"""The length of a job's name. A copy's name adds as many digits; see `name_copy`."""

PROMPT_SOURCES: Final = ("dummy-source", "prompt-template")
"""The placeholders that clients send for a prompt, which has no files."""

CONTENT_TAGS: Final = frozenset(
    {
        "mlflow.prompt.text",
        PROMPT_TAG,
        "_mlflow_prompt_type",
        "_mlflow_prompt_response_format",
        "_mlflow_prompt_model_config",
    }
)
"""A version of one of MLflow's prompts has no files. These tags are its content."""


class PointerName(NamedTuple):
    """An alias or a stage of one model."""

    model: str
    word: str
    is_stage: bool = False

    @classmethod
    def parse(cls, name: str, stage: str | None = None) -> Self:
        """Return the alias ``name``, or a stage of the model ``name``."""
        if stage is not None:
            return cls(name, stage, is_stage=True)
        return cls(*split_name(name))

    @property
    def label(self) -> str:
        """``MODEL@ALIAS`` or ``MODEL/STAGE``."""
        return f"{self.model}{'/' if self.is_stage else '@'}{self.word}"

    def matches(self, rule: ProtectionRule) -> bool:
        """Return True if a rule protects it, provided that it belongs to a model."""
        word = rule.stage if self.is_stage else rule.alias
        return bool(self.model) and word == self.word and rule.model in {None, self.model}


class ProtectionPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """What a store protects."""

    format: int = FORMAT
    rules: tuple[ProtectionRule, ...] = ()
    protects_versions: bool = False
    """A maintainer has called `freeze_versions`, so no writer can undo that."""


class PinTarget(msgspec.Struct, frozen=True):
    """A version, and the digest of its manifest."""

    id: int
    version: str
    digest: str


class PinRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a protected alias or stage."""

    name: PointerName
    members: tuple[PinTarget, ...] = ()
    """An alias's target, or a stage's versions by number. Only the last has a `PinnedVersion`."""
    earlier: tuple[PinTarget, ...] = ()
    """The targets that rollbacks return to, the next one last."""
    move: Promotion | None = None
    """The last change of the target. Its revision is 0 if it is that of this record."""
    requested_at: int | None = None
    """The revision at which the last change was requested; None until it is read, if that is this record's."""

    @property
    def target(self) -> int | None:
        """The id of the version that it points at."""
        return self.members[-1].id if self.members else None

    @property
    def target_name(self) -> str:
        """That version's name, or an empty string."""
        return f"{self.name.model}@{self.members[-1].version}" if self.members else ""


class PinnedVersion(msgspec.Struct, frozen=True, kw_only=True):
    """A version that a protected pointer names, or has named until ``released_ms``."""

    stored: bytes
    """The encoded artifact, with the address and the manifest of its copy."""
    digest: str
    original: str
    """The `fingerprint` of the version that was copied."""
    copy: str = ""
    """Empty if it has no files."""
    tags: dict[str, str] = {}
    """Its `CONTENT_TAGS`."""
    holders: tuple[PointerName, ...] = ()
    released_ms: int = 0

    @property
    def artifact(self) -> Artifact:
        """The version, without revisions."""
        found = decode_object(KeyValue(b"", self.stored, 0, 0, 0, 0))
        assert isinstance(found, Artifact)
        return found

    def with_fields(self, **changes: object) -> PinnedVersion:
        """Return the record with some fields of the stored artifact changed."""
        artifact = msgspec.structs.replace(msgspec.msgpack.decode(self.stored, type=Artifact), **changes)
        return msgspec.structs.replace(self, stored=msgspec.msgpack.encode(artifact))


class CopiedFiles(NamedTuple):
    """The fields of a version that describe its copy."""

    uri: str
    digest: str
    manifest: dict[str, Any]


class CopyRecord(msgspec.Struct, frozen=True):
    """A directory of pinned files. It takes files only while ``copying``, and loses them only without this record."""

    state: Literal["copying", "pinned", "dropped"]
    time_ms: int
    version: int = 0
    files: CopiedFiles | None = None
    """Set while it is finished, and not yet pinned."""


class AliasMove(NamedTuple):
    """A transaction sets or removes an alias."""

    alias: str
    target: int | None
    is_rollback: bool = False
    is_logged: bool = False
    """A run has logged it, at the revision ``requested_at`` if that is known."""
    requested_at: int | None = None


class StageAssignment(NamedTuple):
    """A transaction sets a version's stage. ``rolled_back`` is the stage whose last move that undoes."""

    version: Artifact
    stage: str
    rolled_back: str = ""
    is_move: bool = True
    """The version was in another stage."""


class VersionChange(NamedTuple):
    """A transaction changes a version's state or, without a ``state``, its content."""

    id: int
    state: str = ""


class AssetRename(NamedTuple):
    """A transaction renames an asset or, without a ``name``, deletes it."""

    asset: Asset
    name: str | None


RegistryChange: TypeAlias = AliasMove | StageAssignment | VersionChange | AssetRename


class PinKeys:
    """The protected keys of one metadata store."""

    def __init__(self, store_prefix: str) -> None:
        self.prefix = protected_keys(store_prefix).encode()
        self.policy = self.prefix + b"policy"
        self.pins = self.prefix + b"p/"
        self.versions = self.prefix + b"v/"
        self.numbers = self.prefix + b"n/"
        self.copies = self.prefix + b"c/"

    def adoption(self, store: str, adopted: str) -> bytes:
        return self.prefix + f"adopted/{store}/{adopted}".encode()

    def pins_of(self, model: str) -> bytes:
        return self.pins + encode_text(model) + b"\x00"

    def pin(self, name: PointerName) -> bytes:
        return self.pins_of(name.model) + (b"s" if name.is_stage else b"a") + encode_text(name.word)

    def version(self, identity: int) -> bytes:
        return self.versions + hexadecimal(identity)

    def numbers_of(self, model: str) -> bytes:
        return self.numbers + encode_text(model) + b"\x00"

    def number(self, model: str, number: str) -> bytes:
        return self.numbers_of(model) + encode_text(number)

    def number_of(self, version: Artifact) -> bytes:
        return self.number(asset_name_of(version), version.version)

    def copy(self, name: str) -> bytes:
        return self.copies + name.encode()

    def job_lock(self, name: str) -> bytes:
        """The lock of a job, by its name or by that of one of its copies."""
        return self.prefix + b"l/" + name[:JOB_DIGITS].encode() + b"/"

    def copy_name(self, key: bytes) -> str:
        return key.removeprefix(self.copies).decode()


def name_copy(job: str, store: str) -> str:
    """Return a new name for a job's copy: random digits, and then a hash that shows the id of the store.

    All stores with one key prefix pin into one directory of a root, so a copy without a record may be another's.
    """
    return _with_store(job + secrets.token_hex(JOB_DIGITS // 4), store)


def is_copy_of(name: str, store: str) -> bool:
    """Return True if `name_copy` has made a name for a store. Releases up to 0.11.0 made random ones."""
    return name == _with_store(name[: -JOB_DIGITS // 2], store)


def _with_store(start: str, store: str) -> str:
    return start + hashlib.sha256(f"{start} {store}".encode(errors="replace")).hexdigest()[: JOB_DIGITS // 2]


def fingerprint(version: Artifact) -> str:
    """Return a digest of all that decides which bytes a version gives."""
    fields = version.name, version.asset, version.version, version.uri, version.digest, version.custom
    return hashlib.sha256(msgspec.msgpack.encode(fields, order="sorted")).hexdigest()


decode_pinned: Final = msgspec.msgpack.Decoder(PinnedVersion).decode
decode_copy: Final = msgspec.msgpack.Decoder(CopyRecord).decode


def encode_policy(policy: ProtectionPolicy) -> bytes:
    """Encode a policy, with `ONLY_MODELS`."""
    rules = [msgspec.structs.replace(rule, model=ONLY_MODELS) if rule.models_only else rule for rule in policy.rules]
    return encode(msgspec.structs.replace(policy, rules=tuple(rules)))


def decode_policy(value: bytes) -> ProtectionPolicy:
    """Decode the result of `encode_policy`."""
    policy = msgspec.msgpack.decode(value, type=ProtectionPolicy)
    rules = [
        msgspec.structs.replace(rule, model=None, models_only=True) if rule.model == ONLY_MODELS else rule
        for rule in policy.rules
    ]
    return msgspec.structs.replace(policy, rules=tuple(rules))


def decode_pin(item: KeyValue) -> PinRecord:
    """Decode a pin, and fill in the revisions that are its record's."""
    pin = msgspec.msgpack.decode(item.value, type=PinRecord)
    if pin.requested_at is None:
        pin = msgspec.structs.replace(pin, requested_at=item.mod_revision)
    if pin.move is None or pin.move.revision:
        return pin
    return msgspec.structs.replace(pin, move=msgspec.structs.replace(pin.move, revision=item.mod_revision))
