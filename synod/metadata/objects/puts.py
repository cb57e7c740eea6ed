"""The ``put_*`` methods that create objects and edges, shared by `AsyncMetadata` and bulk loads (`Load`)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, Generic, TypeVar

from synod.metadata.model import CANCELED, COMPLETE, FAILED, Artifact, Context, EdgeKind, Execution, Kind, Ref
from synod.metadata.model.arguments import as_tuple, as_uri, id_of, one_of

ArtifactOrId = TypeVar("ArtifactOrId")
ExecutionOrId = TypeVar("ExecutionOrId")
ContextOrId = TypeVar("ContextOrId")

ENDED: Final = frozenset({COMPLETE, FAILED, CANCELED})
"""The final states of an execution."""


class Puts(Generic[ArtifactOrId, ExecutionOrId, ContextOrId]):
    """Converts ``put_*`` calls to writes of one object or edge. The store returns objects, a bulk load ids."""

    def __init__(
        self,
        put_object: Callable[..., Awaitable[Any]],
        put_edge: Callable[[EdgeKind, int, int, str, tuple[Kind, Kind]], Awaitable[None]],
    ) -> None:
        self._put_object = put_object
        self._put_edge = put_edge

    async def put_artifact(
        self,
        type: str,
        *,
        name: str | None = None,
        uri: str = "",
        digest: str = "",
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        external_id: str | None = None,
        contexts: Iterable[Ref] = (),
    ) -> ArtifactOrId:
        """Create an artifact as a member of ``contexts``.

        Raises:
            UnknownType, UnknownProperty, WrongValue: nothing was created.
            AlreadyExists: the name is taken within the type, or the external id within the store.
        """
        links = _edges("member", contexts, "contexts")
        fields = {"name": name, "external_id": external_id, "properties": properties, "custom": custom}
        created: ArtifactOrId = await self._put_object(
            Artifact, "artifact", type, links, uri=as_uri(uri), digest=digest, **fields
        )
        return created

    async def put_execution(
        self,
        type: str,
        *,
        name: str | None = None,
        state: str = COMPLETE,
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        external_id: str | None = None,
        contexts: Iterable[Ref] = (),
    ) -> ExecutionOrId:
        """Record an execution that has already ended. For a live run, use `execution`."""
        one_of(state, "the state of a finished execution", sorted(ENDED))
        links = _edges("member", contexts, "contexts")
        fields = {"name": name, "external_id": external_id, "properties": properties, "custom": custom}
        created: ExecutionOrId = await self._put_object(Execution, "execution", type, links, state=state, **fields)
        return created

    async def put_context(
        self,
        type: str,
        name: str,
        *,
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        external_id: str | None = None,
        parents: Iterable[Ref] = (),
    ) -> ContextOrId:
        """Create a context as a child of ``parents``."""
        links = _edges("parent", parents, "parents")
        fields = {"name": name, "external_id": external_id, "properties": properties, "custom": custom}
        created: ContextOrId = await self._put_object(Context, "context", type, links, **fields)
        return created

    async def put_input(self, execution: Ref, artifact: Ref, *, role: str = "") -> None:
        """Record that an execution used an artifact. Repeating the call replaces the role."""
        await self._put_edge("input", id_of(artifact), id_of(execution), role, ("artifact", "execution"))

    async def put_output(self, execution: Ref, artifact: Ref, *, role: str = "") -> None:
        """Record that an execution produced an artifact."""
        await self._put_edge("output", id_of(execution), id_of(artifact), role, ("execution", "artifact"))

    async def attribute(self, artifact: Ref, context: Ref) -> None:
        """Add an artifact to a context."""
        await self._put_edge("member", id_of(artifact), id_of(context), "", ("artifact", "context"))

    async def associate(self, execution: Ref, context: Ref) -> None:
        """Add an execution to a context."""
        await self._put_edge("member", id_of(execution), id_of(context), "", ("execution", "context"))


def _edges(kind: EdgeKind, refs: Iterable[Ref], what: str) -> list[tuple[EdgeKind, int]]:
    return [(kind, id_of(each)) for each in as_tuple(refs, what)]
