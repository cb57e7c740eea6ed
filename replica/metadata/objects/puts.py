"""The calls that create objects and edges, as the store has them and a load, which puts many into a transaction."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, Generic, TypeVar

from replica.metadata.arguments import as_tuple, id_of, one_of
from replica.metadata.model import CANCELED, COMPLETE, FAILED, Artifact, Context, EdgeKind, Execution, Kind, Ref

ArtifactOrId = TypeVar("ArtifactOrId")
ExecutionOrId = TypeVar("ExecutionOrId")
ContextOrId = TypeVar("ContextOrId")

ENDED: Final = frozenset({COMPLETE, FAILED, CANCELED})
"""States that an execution which took place elsewhere may have."""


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
        type: str,  # noqa: A002 - the word for it
        *,
        name: str | None = None,
        uri: str = "",
        digest: str = "",
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        external_id: str | None = None,
        contexts: Iterable[Ref] = (),
    ) -> ArtifactOrId:
        """Create an artifact, in ``contexts``.

        Raises:
            UnknownType, UnknownProperty, WrongValue: nothing was created.
            AlreadyExists: another object of the type has the name, or some object the external id.
        """
        places = _edges("member", contexts, "contexts")
        created: ArtifactOrId = await self._put_object(
            Artifact,
            "artifact",
            type,
            places,
            name=name,
            external_id=external_id,
            properties=properties,
            custom=custom,
            uri=uri,
            digest=digest,
        )
        return created

    async def put_execution(
        self,
        type: str,  # noqa: A002 - the word for it
        *,
        name: str | None = None,
        state: str = COMPLETE,
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        external_id: str | None = None,
        contexts: Iterable[Ref] = (),
    ) -> ExecutionOrId:
        """Record an execution that took place elsewhere, in its final state. For one that runs now see `execution`."""
        one_of(state, "the state of an execution that has ended", sorted(ENDED))
        places = _edges("member", contexts, "contexts")
        created: ExecutionOrId = await self._put_object(
            Execution,
            "execution",
            type,
            places,
            name=name,
            external_id=external_id,
            properties=properties,
            custom=custom,
            state=state,
        )
        return created

    async def put_context(
        self,
        type: str,  # noqa: A002 - the word for it
        name: str,
        *,
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        external_id: str | None = None,
        parents: Iterable[Ref] = (),
    ) -> ContextOrId:
        """Create a context. Contexts have names."""
        places = _edges("parent", parents, "parents")
        created: ContextOrId = await self._put_object(
            Context, "context", type, places, name=name, external_id=external_id, properties=properties, custom=custom
        )
        return created

    async def put_input(self, execution: Ref, artifact: Ref, *, role: str = "") -> None:
        """The execution took the artifact. Saying it again changes the role."""
        await self._put_edge("input", id_of(artifact), id_of(execution), role, ("artifact", "execution"))

    async def put_output(self, execution: Ref, artifact: Ref, *, role: str = "") -> None:
        """The execution made the artifact."""
        await self._put_edge("output", id_of(execution), id_of(artifact), role, ("execution", "artifact"))

    async def attribute(self, artifact: Ref, context: Ref) -> None:
        """The artifact belongs to the context."""
        await self._put_edge("member", id_of(artifact), id_of(context), "", ("artifact", "context"))

    async def associate(self, execution: Ref, context: Ref) -> None:
        """The execution belongs to the context."""
        await self._put_edge("member", id_of(execution), id_of(context), "", ("execution", "context"))


def _edges(kind: EdgeKind, refs: Iterable[Ref], what: str) -> list[tuple[EdgeKind, int]]:
    return [(kind, id_of(each)) for each in as_tuple(refs, what)]
