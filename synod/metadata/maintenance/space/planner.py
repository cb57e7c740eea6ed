"""Deletion plans: which objects go with the ones that were named, and what forbids it. A plan reads one revision."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Literal, NamedTuple, TypeAlias

import msgspec

from replica.client import Range
from replica.kv.operations import prefix_end
from synod.metadata.assets.file_tree import overlap
from synod.metadata.backend import Backend
from synod.metadata.legacy.resumes import is_resumed_since_deletion
from synod.metadata.maintenance.space.reports import advise_removal
from synod.metadata.model import (
    ARTIFACT_URI,
    DATASET_REFERENCE_TYPE,
    DELETED_PROPERTY,
    EXPERIMENT,
    FILE_TYPE,
    LOGGED_MODEL_TYPE,
    MODEL_STAGE_TAG,
    MODEL_TYPE,
    PUBLISHED,
    PURGED,
    RUNNING,
    AnyObject,
    Artifact,
    Context,
    Execution,
    is_deleted,
)
from synod.metadata.model.errors import MetadataError, WrongState, referenced
from synod.metadata.model.homes import IMPLICIT_ROLE, choose_home, is_default, rank_homes
from synod.metadata.objects.file_registry import lists_files, path_of
from synod.metadata.objects.tags import decode_tag
from synod.metadata.runs.attempts.records import read_attempts
from synod.metadata.runs.lifecycle.belongings import Belonging, BelongingsReader, Operation, classify_output, takes
from synod.metadata.runs.lifecycle.experiments import experiments_among
from synod.metadata.runs.lifecycle.moves import read_following_children, read_intents
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.keys import ALIAS, EdgeCode, trailing_id, type_number
from synod.metadata.storage.trace_keys import TraceKeys

Keep: TypeAlias = Literal["nothing", "used", "models"]
Refuse: TypeAlias = Literal["nothing", "models", "outputs"]

RUNS_IN_FLIGHT: Final = 128
"""A replica answers the reads that arrive together in one iteration of its loop."""

_EXPERIMENT_TYPES: Final = frozenset({FILE_TYPE, LOGGED_MODEL_TYPE, DATASET_REFERENCE_TYPE})


class Scope(NamedTuple):
    """How far a deletion reaches; see `AsyncMetadata.delete`."""

    cascade: bool = False
    keep: Keep = "nothing"
    sweep: bool = False
    """For garbage collection: spare a target that cannot go, purge one that is a version, and leave child runs."""
    refuse: Refuse = "nothing"

    @property
    def operation(self) -> Operation:
        """The operation whose treatment of belongings applies."""
        return "gc" if self.sweep else "delete"


class Node(msgspec.Struct):
    """An object with its edges."""

    obj: AnyObject
    edges: dict[bytes, list[int]] = {}
    """The ids at the other ends, by edge code."""
    implicit_contexts: list[int] = []
    """The contexts whose edge has the `IMPLICIT_ROLE`."""
    aliases: list[str] = []
    stage: str | None = None
    live: bool = False
    has_traces: bool = False
    leaving_runs: list[int] = []
    """Of an experiment: the runs that have moved away, and whose belongings have yet to follow."""
    versions: list[int] = []
    logged_models: list[int] = []
    """The versions whose files lie in a logged model, and the reverse. They need have no edge."""
    trained_since_deletion: bool = False
    """A client of an earlier release, which leaves the mark of a soft deletion, has resumed it."""

    def neighbours(self, *codes: bytes) -> list[int]:
        """Return the ids at the other ends of the edges with these codes."""
        return [other for code in codes for other in self.edges.get(code, ())]

    @property
    def belonging(self) -> Belonging | None:
        """What it is to the run that has produced it."""
        return classify_output(self.obj.type, self.obj.name)

    @property
    def is_version(self) -> bool:
        """True for a version, which is purged instead of deleted."""
        return isinstance(self.obj, Artifact) and bool(self.obj.asset)

    @property
    def is_purged(self) -> bool:
        """True for a purged artifact."""
        return isinstance(self.obj, Artifact) and self.obj.state == PURGED


class Step(NamedTuple):
    """An object to delete or purge."""

    node: Node
    owners: tuple[AnyObject, ...]
    """The objects that it goes with, starting with the target. Empty for a target."""


class Planner:
    """Makes one plan."""

    def __init__(self, backend: Backend, scope: Scope, revision: int) -> None:
        self._backend, self._scope, self._revision = backend, scope, revision
        self._belongings = BelongingsReader(backend)
        self._nodes: dict[int, Node] = {}
        self._steps: dict[int, Step] = {}
        self._experiments: dict[int, Context] = {}
        self._following: dict[int, int] | None = None
        """The experiment to which an unfinished move takes each child run. It is read only if a cascade needs it."""
        self._mounted: dict[int, str] = {}
        """The files and runs through which a version that stays is served, with its label."""
        self.kept: dict[int, str] = {}
        """The objects that the plan spares, with the reasons."""

    async def plan(self, targets: Sequence[int]) -> list[Step]:
        """Return the steps, each before those of its owners. Raises `Referenced` and `WrongState`."""
        spared: dict[int, str] = {}
        while True:
            self._steps, self.kept = {}, dict(spared)
            await self._expand([target for target in targets if target not in spared])
            await self._find_versions()
            self._spare_used()
            await self._find_mounts()
            refusals = {
                (*step.owners, step.node.obj)[0].id: error
                for step in self._steps.values()
                if (error := self._refusal(step))
            }
            if not refusals:
                return sorted(self._steps.values(), key=_order)
            if not self._scope.sweep:
                raise next(iter(refusals.values()))
            spared |= {target: error.reason for target, error in refusals.items()}

    async def _expand(self, targets: list[int]) -> None:
        """Add the targets and what they own, breadth first."""
        await self._load(targets)
        level = {target: Step(self._nodes[target], ()) for target in targets if target in self._nodes}
        contexts: list[Step] = []
        while level:
            self._steps |= level
            parents, level = list(level.values()), {}
            await self._load(
                other
                for step in parents
                for other in step.node.neighbours(
                    EdgeCode.DEPENDENTS,
                    EdgeCode.OUTPUTS,
                    EdgeCode.CHILD_RUNS,
                    EdgeCode.MEMBERS,
                    EdgeCode.CHILD_CONTEXTS,
                )
            )
            await self._load_experiments(parents)
            # An experiment's children may wait for their parents to join the plan, so each level asks it again.
            for parent in [*contexts, *parents]:
                for child in self._owned(parent):
                    if child.obj.id not in self._steps:
                        level[child.obj.id] = Step(child, (*parent.owners, parent.node.obj))
            contexts += [step for step in parents if step.node.obj.type == EXPERIMENT]

    async def _load_experiments(self, steps: Sequence[Step]) -> None:
        """Read the experiments that decide about the child runs at these steps, without their many edges."""
        runs = [step.node for step in steps if step.node.neighbours(EdgeCode.CHILD_RUNS)]
        if runs and self._scope.cascade and not self._scope.sweep and self._following is None:
            self._following = await read_following_children(self._backend, self._revision)
        for step in steps:
            parts = self._at(step.node, EdgeCode.MEMBERS, EdgeCode.CHILD_RUNS)
            runs += [part for part in parts if isinstance(part.obj, Execution)]
        unknown = {each for run in runs for each in self._outside(run, EdgeCode.CONTEXTS)} - self._experiments.keys()
        self._experiments |= await experiments_among(self._backend, unknown, self._revision)

    def _owned(self, step: Step) -> Iterator[Node]:
        node, scope = step.node, self._scope
        for output in self._at(node, EdgeCode.OUTPUTS):
            if output.is_version and output.is_purged:
                continue
            if takes("delete", output.belonging):
                if self._is_kept_model(output):
                    self._keep(output, "is a model")
                else:
                    yield output
            elif output.is_purged or (scope.cascade and not scope.sweep and not output.is_version):
                yield output
            else:
                self._keep(output, "is a declared output")
        if not scope.cascade:
            return
        if takes(scope.operation, Belonging.CHILDREN) and not any(isinstance(owner, Context) for owner in step.owners):
            yield from self._children(node)
        yield from self._members(node)

    def _members(self, node: Node) -> Iterator[Node]:
        """Yield what goes with a context."""
        for member in self._at(node, EdgeCode.MEMBERS, EdgeCode.CHILD_CONTEXTS):
            contexts = self._outside(member, EdgeCode.CONTEXTS, EdgeCode.PARENT_CONTEXTS)
            if isinstance(member.obj, Artifact):
                if member.obj.type in _EXPERIMENT_TYPES and not contexts and not member.neighbours(EdgeCode.PRODUCERS):
                    yield member
            elif node.obj.type == EXPERIMENT and self._is_orphaned(member):
                yield member
            elif any(type_number(context) == type_number(node.obj.id) for context in contexts):
                self._keep(member, f"also belongs to another {node.obj.type}{self._explain_default(member)}")
            else:
                yield member

    def _children(self, parent: Node) -> Iterator[Node]:
        """Yield the child runs, except those that were moved out of all their parent's experiments.

        A child that was started in another experiment goes with its parent. A moved one differs from it in that it
        stores its artifact URI, as the moves of all releases make it do. A few other runs store one, and stay too.
        """
        shared = self._experiments_after_moves(parent)
        for child in self._at(parent, EdgeCode.CHILD_RUNS):
            own = self._named_experiments(child)
            if own and shared.isdisjoint(self._experiments_after_moves(child)) and ARTIFACT_URI in child.obj.custom:
                self._keep(
                    child, f"is in {own[0].label}, outside its parent's experiments; {advise_removal(child.obj.id)}"
                )
            else:
                yield child

    def _experiments_after_moves(self, run: Node) -> set[int]:
        """Return the ids of a run's named experiments, and of the one to which an unfinished move takes it."""
        ids = {each.id for each in self._named_experiments(run)}
        target = (self._following or {}).get(run.obj.id)
        return ids if target is None else ids | {target}

    def _named_experiments(self, run: Node) -> list[Context]:
        """Return a run's experiments, the home first. ``default`` counts only if it is the home and not implicit."""
        experiments = self._remaining_experiments(run)
        others = [each for each in experiments if not is_default(each)]
        return others or [each for each in experiments if each.id not in run.implicit_contexts]

    def _remaining_experiments(self, run: Node) -> list[Context]:
        ids = self._outside(run, EdgeCode.CONTEXTS)
        return rank_homes(self._experiments[each] for each in ids if each in self._experiments)

    def _is_orphaned(self, run: Node) -> bool:
        """Return True if a child loses its parent and its home, and only an implicit membership would keep it.

        `gc` goes by marks instead: a child without one was restored on purpose.
        """
        if self._scope.sweep or not run.implicit_contexts:
            return False
        return not self._outside(run, EdgeCode.PARENT_RUN) and not self._named_experiments(run)

    def _explain_default(self, run: Node) -> str:
        """Return the end of the reason for a run that only ``default`` keeps, which its user may not expect."""
        home = choose_home(self._remaining_experiments(run))
        return f", 'default'; {advise_removal(run.obj.id)}" if home is not None and is_default(home) else ""

    def _is_kept_model(self, node: Node) -> bool:
        if self._scope.keep != "models" or takes("gc", node.belonging):
            return False
        return node.is_version or (
            DELETED_PROPERTY not in node.obj.custom and bool(self._outside(node, EdgeCode.CONTEXTS))
        )

    async def _find_versions(self) -> None:
        """Note the versions to which the plan's logged models belong."""
        models = []
        for node in (step.node for step in self._steps.values()):
            if isinstance(node.obj, Artifact) and node.belonging is Belonging.LOGGED_MODELS:
                node.versions = await self._belongings.versions_of(node.obj, self._revision)
                models.append(node)
        await self._load(version for node in models for version in node.versions)
        for node in models:
            for version in node.versions:
                self._nodes[version].logged_models.append(node.obj.id)

    def _spare_used(self) -> None:
        """Take the artifacts that stay out of the plan. Each may need others to stay."""
        pending, spared_versions = list(self._steps), set[int]()
        while pending:
            step = self._steps.get(pending.pop())
            if step is None or not step.owners:
                continue
            node = step.node
            # A reference to a data set is shared by the runs of an experiment, and some may have been moved.
            may_stay = self._scope.keep != "nothing" or node.obj.type == DATASET_REFERENCE_TYPE
            may_stay |= not spared_versions.isdisjoint(node.versions + node.neighbours(EdgeCode.DEPENDENTS))
            reasons = [f"{run}, which also produced it" for run in self._outside(node, EdgeCode.PRODUCERS)]
            if reasons := reasons + (self._users(node) if may_stay else []):
                self._keep(node, f"is referenced by {', '.join(reasons[:3])}")
            elif self._needs_cascade(node):
                self._keep(node, "is a version, which only a cascade purges")
                spared_versions.add(node.obj.id)
            else:
                continue
            del self._steps[node.obj.id]
            pending += node.neighbours(EdgeCode.DEPENDENCIES) + node.logged_models
        self.kept = {identity: reason for identity, reason in self.kept.items() if identity not in self._steps}

    def _needs_cascade(self, node: Node) -> bool:
        """Return True for a version that outlives its run. One in use stays in the plan, to forbid the deletion."""
        scope = self._scope
        if not node.is_version or scope.cascade or scope.refuse == "models":
            return False
        return not (node.aliases or node.stage or self._outside(node, EdgeCode.CONSUMERS))

    async def _find_mounts(self) -> None:
        """Find the versions whose source, such as ``runs:/RUN/model``, names natively logged files.

        Without a manifest, those files are not at the version's URI: they are found by name among the run's outputs.
        """
        runs = {identity for identity, step in self._steps.items() if isinstance(step.node.obj, Execution)}
        files = [step.node for step in self._steps.values() if _is_native_file(step.node.obj)]
        file_types = {type_number(file.obj.id) for file in files}
        runs.update(run for file in files for run in file.neighbours(EdgeCode.PRODUCERS))
        await self._load(runs)
        nodes = [self._nodes[run] for run in runs if run in self._nodes]
        await self._load(
            other for run in nodes for other in run.neighbours(EdgeCode.OUTPUTS) if type_number(other) not in file_types
        )
        self._mounted = {}
        for run in nodes:
            for version in self._remaining(run, EdgeCode.OUTPUTS):
                source = path_of(version.obj) if version.is_version and not _has_manifest(version.obj) else None
                if source is None or not source.is_in_run_directory:
                    continue
                for file in self._at(run, EdgeCode.OUTPUTS):
                    if _is_native_file(file.obj) and overlap(source.inner, file.obj.name or ""):
                        self._mounted[file.obj.id] = self._mounted[run.obj.id] = version.obj.label

    def _users(self, node: Node) -> list[str]:
        """Describe what needs an artifact and is not deleted with it."""
        users = [f"the alias {alias!r}" for alias in node.aliases]
        users += [f"the stage {node.stage}"] if node.stage else []
        users += [f"{run}, which used it" for run in self._outside(node, EdgeCode.CONSUMERS)]
        dependants = self._remaining(node, EdgeCode.DEPENDENTS)
        dependants += [self._nodes[version] for version in node.versions if version not in self._steps]
        return users + list({other.obj.id: f"{other.obj.label}, which used it" for other in dependants}.values())

    def _refusal(self, step: Step) -> MetadataError | None:
        node, obj, scope = step.node, step.node.obj, self._scope
        label = f"{obj.label} of {step.owners[-1].label}" if step.owners else obj.label
        if node.live:
            return WrongState(f"{label} is {RUNNING}: wait for its end, or cancel it")
        if node.leaving_runs:
            return WrongState(
                f"the move of run {node.leaving_runs[0]} out of {label} is unfinished: repeat it, or run `synod md gc`"
            )
        if node.is_version and not step.owners and not scope.sweep:
            return WrongState(f"{label} is a version: archive and purge it instead, which preserves lineage")
        if scope.sweep and step.owners and not isinstance(obj, Artifact) and DELETED_PROPERTY not in obj.custom:
            return WrongState(f"{label} is not marked as deleted")
        if node.trained_since_deletion:
            return WrongState(
                f"{label} was resumed after it was marked as deleted: restore it, or delete it permanently"
            )
        if products := self._refused_outputs(node):
            return referenced(
                label, products, remedy=f"refuse={scope.refuse!r} (--refuse) forbids deleting it with them"
            )
        if version := self._mounted.get(obj.id):
            return referenced(label, [f"{version}, which was registered from it"], remedy="purge that version first")
        if users := self._users(node):
            return referenced(label, users, remedy='keep="used" (--keep used) deletes the rest' if step.owners else "")
        if scope.cascade or (scope.keep != "nothing" and isinstance(obj, Execution)):
            return None
        outputs = [output for output in self._remaining(node, EdgeCode.OUTPUTS) if output.belonging is None]
        members = self._remaining(node, EdgeCode.CHILD_RUNS, EdgeCode.MEMBERS, EdgeCode.CHILD_CONTEXTS)
        parts = [(output.obj, "which it produced") for output in outputs]
        parts += [(member.obj, "which belongs to it") for member in members]
        traces = ["its traces"] if node.has_traces else []
        if not parts and not traces:
            return None
        shown = [f"{part.label}, {relation}" for part, relation in parts]
        error = referenced(label, shown + traces, remedy="cascade=True (--cascade) deletes them too")
        error.by = (*(f"{part.id}, {relation}" for part, relation in parts), *traces)  # programs read the ids
        error.advice = "pass that option, or delete them first"
        return error

    def _refused_outputs(self, node: Node) -> list[str]:
        outputs = [] if self._scope.refuse == "nothing" else self._at(node, EdgeCode.OUTPUTS)
        if self._scope.refuse == "models":
            models = (MODEL_TYPE, LOGGED_MODEL_TYPE)
            outputs = [output for output in outputs if output.obj.type in models and output.obj.id in self._steps]
        return [f"{output.obj.label}, which it produced" for output in outputs if not output.is_purged]

    def _keep(self, node: Node, reason: str) -> None:
        self.kept[node.obj.id] = f"{node.obj.label} {reason}"

    def _at(self, node: Node, *codes: bytes) -> list[Node]:
        return [self._nodes[other] for other in node.neighbours(*codes) if other in self._nodes]

    def _remaining(self, node: Node, *codes: bytes) -> list[Node]:
        return [other for other in self._at(node, *codes) if other.obj.id not in self._steps and not other.is_purged]

    def _outside(self, node: Node, *codes: bytes) -> list[int]:
        return [other for other in node.neighbours(*codes) if other not in self._steps]

    async def _load(self, ids: Iterable[int]) -> None:
        """Add the objects that the graph lacks, with their edges and all that decides whether they may be removed."""
        db, keys, revision = self._backend.db, self._backend.keys, self._revision
        wanted = [identity for identity in dict.fromkeys(ids) if identity not in self._nodes]
        objects, edges = await asyncio.gather(
            self._backend.reader.read_stored(wanted, revision),
            db.fetch_prefixes([keys.edges_of(identity) for identity in wanted], revision),
        )
        nodes = []
        for obj, items in zip(objects, edges, strict=True):
            if obj is None:
                continue
            node = self._nodes[obj.id] = Node(obj)
            nodes.append(node)
            for item in items:
                if (code := keys.edge_code(item.key)) == ALIAS:
                    node.aliases.append(item.value.decode())
                else:
                    node.edges.setdefault(code, []).append(trailing_id(item.key))
                if code == EdgeCode.CONTEXTS and item.value.decode() == IMPLICIT_ROLE:
                    node.implicit_contexts.append(trailing_id(item.key))
            if obj.type == EXPERIMENT:
                first = TraceKeys(keys).entry(obj.id)
                (page,) = await db.fetch_pages([Range(first, prefix_end(first), 1, keys_only=True, revision=revision)])
                node.has_traces = bool(page.items)
                intents = await read_intents(self._backend, revision)
                node.leaving_runs = [intent.run for intent in intents if obj.id in intent.left]
        await self._load_liveness([node.obj for node in nodes if isinstance(node.obj, Execution)])
        await self._load_promotions([node.obj for node in nodes if isinstance(node.obj, Artifact)])

    async def _load_liveness(self, runs: list[Execution]) -> None:
        """Note which runs were resumed after their deletion, and which are still alive."""
        db, keys, revision = self._backend.db, self._backend.keys, self._revision
        marked = [run for run in runs if self._scope.sweep and is_deleted(run)]

        async def find_resume(run: Execution) -> bool:
            attempts = await read_attempts(self._backend, run.id, revision)
            return await is_resumed_since_deletion(self._backend.db, run, attempts, revision)

        resumed = await map_concurrently(find_resume, marked, RUNS_IN_FLIGHT)
        for run, is_resumed in zip(marked, resumed, strict=True):
            self._nodes[run.id].trained_since_deletion = is_resumed
        running = [self._nodes[run.id] for run in runs if run.state == RUNNING]
        markers = await db.fetch_all([keys.run_markers(node.obj.id)[1] for node in running], revision)
        for node, marker in zip(running, markers, strict=True):
            # MLflow's runs have no lease, and stay running for ever if their process dies.
            node.live = marker is not None and bool(marker.lease or DELETED_PROPERTY not in node.obj.custom)

    async def _load_promotions(self, artifacts: list[Artifact]) -> None:
        """Note the versions' stages, and the protected names that hold them."""
        db, keys, revision = self._backend.db, self._backend.keys, self._revision
        versions = [self._nodes[each.id] for each in artifacts if (each.type, each.state) == (MODEL_TYPE, PUBLISHED)]
        stages = await db.fetch_all([keys.tag(node.obj.id, MODEL_STAGE_TAG) for node in versions], revision)
        for node, stage in zip(versions, stages, strict=True):
            node.stage = decode_tag(stage)
        pins = await db.pins.records((each.id for each in artifacts if each.asset), revision)
        for identity, record in pins.items():
            node = self._nodes[identity]
            node.aliases = list(dict.fromkeys([*node.aliases, *(name.label for name in record.holders)]))


def _is_native_file(obj: AnyObject) -> bool:
    return obj.type == FILE_TYPE and (path := path_of(obj)) is not None and path.kind != "mlflow"


def _has_manifest(obj: AnyObject) -> bool:
    return isinstance(obj, Artifact) and lists_files(obj)


def _order(step: Step) -> list[tuple[float, int]]:
    """Sort in post-order, and oldest first, so that an interruption never uncovers an earlier checkpoint."""
    return [*((obj.created, obj.id) for obj in (*step.owners, step.node.obj)), (math.inf, 0)]
