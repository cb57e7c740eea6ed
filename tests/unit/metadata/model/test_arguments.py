"""Argument validation: every value is either recorded or rejected by the call that passes it."""

import asyncio
import dataclasses
import enum
import inspect
import itertools
import math

import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from replica.client import SynodError
from synod.filestore.errors import ContentError
from synod.metadata import (
    AlreadyExists,
    AsyncMetadata,
    InvalidValue,
    Metadata,
    MetadataError,
    NotFound,
    UnknownProperty,
    UnknownType,
)
from synod.metadata.model.errors import UnitTooLarge, WrongState
from tests.support.sweeps import sweep

# The tests check that an error inside a run's block does not end the run.
# ruff: noqa: PT012


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no text")


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    code: int = 1


class Size(enum.StrEnum):
    SMALL = "small"


# ----------------------------------------------------------------------------------------------------------------- runs


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (ValueError("half \ud83d"), r"ValueError: half \ud83d"),
        (Unprintable(), "Unprintable (its message could not be formatted: RuntimeError)"),
        (Frozen(7), "Frozen: 7"),
        (MemoryError(), "MemoryError: "),
    ],
    ids=lambda value: type(value).__name__,
)
def test_an_application_error_propagates_and_becomes_the_runs_error(lab, error, message):
    with pytest.raises(type(error)) as caught, lab.execution("Train") as run:
        raise error
    assert caught.value is error
    assert (lab.get(run.id).state, lab.get(run.id).error) == ("FAILED", message)


REFUSED = {
    "a metric without a name": lambda run: run.log(1, {"": 1.0}),
    "a metric with a long name": lambda run: run.log(1, {"m" * 1025: 1.0}),
    "a metric of many values": lambda run: run.log(1, {"loss": np.arange(3)}),
    "a metric that is text": lambda run: run.log(1, {"loss": "low"}),
    "a metric beyond floats": lambda run: run.log(1, {"loss": 10**400}),
    "metrics without names": lambda run: run.log(1, [0.5]),
    "a step that is none": lambda run: run.log(1.5, {"loss": 1.0}),
    "an integer beyond 64 bits": lambda run: run.set(custom={"n": 2**70}),
    "one within a list": lambda run: run.output("Model", custom={"n": [1, {"m": 2**70}]}),
    "a lone surrogate": lambda run: run.set(custom={"text": "\ud83d"}),
    "a lone surrogate in a URI": lambda run: run.output("Model", uri="s3://\ud83d"),
    "a lone surrogate in a role": lambda run: run.output("Model", role="\ud83d"),
    "an unknown type": lambda run: run.output("Modle"),
    "an unknown property": lambda run: run.output("Model", properties={"accuracy": 1.0}),
    "an unknown property of the run": lambda run: run.set(properties={"epoch": 1}),
    "a wrong value": lambda run: run.output("Model", properties={"acc": "high"}),
    "a wrong value of the run": lambda run: run.set(properties={"epochs": 1.5}),
    "properties without names": lambda run: run.output("Model", properties=["acc"]),
    "a name twice": lambda run: run.output("Model", name="right"),
    "an external id twice": lambda run: run.output("Data", external_id="right"),
    "too much for one object": lambda run: run.output("Model", custom={"text": "x" * 300_000}),
    "something nested without end": lambda run: run.output("Model", custom={"list": endless()}),
}


def endless():
    nested: list = []
    for _ in range(2000):
        nested = [nested]
    return nested


@pytest.mark.heavy
@pytest.mark.parametrize("case", REFUSED)
def test_an_invalid_value_is_rejected_at_once_and_the_rest_is_published(lab, case):
    with lab.execution("Train") as run:
        output = run.output("Model", name="right", external_id="right", properties={"acc": 0.5})
        run.log(0, {"loss": 1.0})
        run.set(custom={"host": "a"})
        with pytest.raises(MetadataError):
            REFUSED[case](run)
    assert run.execution.state == "COMPLETE"
    assert run.execution.custom == {"host": "a"}
    assert [each.id for each in lab.find("Model")] == [output.id]
    assert [point.value for point in lab.metric(run.id, "loss")] == [1.0]


@pytest.mark.heavy
@pytest.mark.parametrize("context", [(), "many", ["one", "two"]], ids=len)
@pytest.mark.parametrize("given", [{}, {"acc": 0.5}], ids=["plain", "indexed"])
def test_outputs_too_large_to_publish_are_rejected_when_declared(lab, context, given):
    with lab.execution("Train", context=context) as run:
        for number in itertools.count():
            try:
                run.output("Model", name=f"m{number}", properties=given)
            except UnitTooLarge:
                break
    assert run.execution.state == "COMPLETE"
    assert len(lab.find("Model", limit=1000)) == number == 200


def test_numpy_numbers_are_accepted_as_steps_and_values(lab):
    with lab.execution("Train", properties={"epochs": np.int64(3)}) as run:
        for step in np.arange(3):
            run.log(step, {"loss": np.float32(0.5), np.str_("acc"): np.array(1)})
        run.set(custom={"rates": [np.float64(0.5)], "size": Size.SMALL})
        run.output("Model", properties={"acc": np.float32(0.5), "good": np.bool_(True)})
    assert run.execution.properties == {"epochs": 3}
    assert run.execution.custom == {"rates": [0.5], "size": "small"}
    assert [point.step for point in lab.metric(run.id, "loss")] == [0, 1, 2]
    assert len(lab.find("Model", limit=np.int64(1))) == 1
    assert lab.get(np.int64(run.id)) == run.execution


def test_an_ended_run_rejects_further_calls(lab):
    with lab.execution("Train") as run:
        pass
    for late in (lambda: run.log(1, {"loss": 1.0}), lambda: run.output("Model"), lambda: run.set(custom={"a": 1})):
        with pytest.raises(WrongState, match="has ended"):
            late()


def test_an_input_may_repeat_only_with_the_same_role(lab):
    data = lab.put_artifact("Data")
    with (
        pytest.raises(InvalidValue, match="'train' and 'test'"),
        lab.execution("Train", inputs={"train": data, "test": data}),
    ):
        pytest.fail("it began")
    with lab.execution("Train", inputs=[data, data]) as run:
        pass
    assert len(lab.edges(run.id)) == 1


def test_a_new_context_may_be_named_twice(lab):
    with lab.execution("Train", context=["exp7", "exp7"]) as run:
        run.output("Model")
    assert [each.name for each in lab.contexts_of(run.id)] == ["exp7"]


async def test_output_validates_against_cached_types_without_a_round_trip(store):
    async def run(inner):
        md = AsyncMetadata(inner, prefix="waiting/")
        await md.define_type("Model", properties={"acc": float})
        await md.define_type("Train", kind="execution")
        async with md.execution("Train") as run:
            with pytest.raises(InvalidValue):
                run.output("Model", properties={"acc": "high"})
            # Another program may declare these until the run ends.
            run.output("Model", properties={"later": 1})
            run.output("Late")
            other = AsyncMetadata(inner, prefix="waiting/")
            await other.define_type("Model", properties={"later": int})
            await other.define_type("Late")
        return len(await md.find("Model")), len(await md.find("Late"))

    assert await asyncio.to_thread(store.call, run) == (1, 1)


# -------------------------------------------------------------------------------------------------- versions and order


def test_latest_resolves_only_to_a_published_version(md):
    versions = [md.publish(md.draft("dataset", "iris")) for _ in range(3)]
    md.archive(versions[2])
    assert md.resolve("iris@latest") == md.resolve("iris") == versions[1]
    assert md.resolve("iris@1.2.0").state == "ARCHIVED"
    md.purge(versions[2])
    md.archive(versions[1])
    assert md.resolve("iris@latest") == versions[0]
    md.archive(versions[0])
    with pytest.raises(NotFound, match="no published version"):
        md.resolve("iris@latest")
    assert md.publish(md.draft("dataset", "iris")).version == "1.3.0"


def test_custom_values_of_a_version_are_also_its_properties(md):
    draft = md.draft("dataset", "iris", properties={"rows": 150, "tags": ["a", "b"]})
    assert draft.properties == draft.custom == {"rows": 150, "tags": ["a", "b"]}
    draft = md.update(draft, properties={"rows": 151}, custom={"tags": None})
    assert draft.properties == draft.custom == {"rows": 151}
    version = md.publish(draft)
    assert md.find("synod.dataset", "properties.rows > 150").items == (version,)
    assert md.resolve("iris").properties == {"rows": 151}


def test_a_repeated_step_is_read_after_the_point_it_corrects(lab):
    run = lab.put_execution("Train")
    lab.log_metrics(run, {"loss": [(1, 0.5, 17), (2, 0.4, 18)]})
    lab.log_metrics(run, {"loss": [(1, 0.25)]})
    assert [(point.step, point.value) for point in lab.metric(run, "loss")] == [(1, 0.5), (1, 0.25), (2, 0.4)]


def test_a_same_named_type_of_another_kind_does_not_change_queries(lab):
    model = lab.put_artifact("Model", name="m")
    lab.define_type("Model", kind="execution")
    other = lab.put_execution("Model", name="m")
    assert lab.find("Model").items == (model,)
    assert lab.by_name("Model", "m") == model
    assert lab.find("Model", kind="execution").items == (other,)
    assert lab.type("Model").kind == "artifact"


def test_a_filter_on_a_list_matches_any_element(lab):
    tagged = lab.put_artifact("Data", custom={"tags": ["x", "y"], "tag": "x"})
    plain = lab.put_artifact("Data", custom={"tags": ["z"]})
    assert lab.find("Data", "custom.tags = 'x'").items == (tagged,)
    assert lab.find("Data", "custom.tags != 'x'").items == (plain,)
    assert lab.find("Data", "custom.tags IN ('y', 'z')").items == (tagged, plain)
    assert lab.find("Data", "custom.tag = 'x'").items == (tagged,)


# ------------------------------------------------------------------------------------------------------- any argument


class Hostile:
    def __index__(self) -> int:
        raise ValueError

    def __bool__(self) -> bool:
        raise TypeError

    def __iter__(self):
        raise TypeError


ODD = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(),
    st.integers(2**62, 2**66),
    st.floats(),
    st.text(st.characters(), max_size=8),
    st.binary(max_size=4),
    st.lists(st.one_of(st.integers(), st.text(max_size=3)), max_size=2),
    st.dictionaries(st.text(st.characters(), max_size=4), st.one_of(st.integers(), st.floats(), st.text()), max_size=2),
    st.sampled_from(
        [np.int64(2), np.float64("nan"), np.bool_(True), np.arange(3), 10**5000, Hostile(), object, int, {1: 2},
         {"acc": Hostile()}, "x" * 2000, "id", "synod.dataset", "a@latest", "properties.acc > 1e999",
         {"loss": [(1, 2**70)]}, {"loss": [(1, 1.0, "now")]}, {"loss": 5}, ["exp", 5], {"train": 1, "test": 1}]
    ),
)  # fmt: skip

USUAL = {
    "name": "odd", "type": "Model", "kind": "dataset", "metrics": {}, "alias": "odd", "text": "odd", "of": (),
    "external_id": "odd", "before": 1, "after": 1, "number": 1, "revision": 1,
}  # fmt: skip

METHODS = sorted(
    name
    for name, method in inspect.getmembers(Metadata, inspect.isfunction)
    if not name.startswith("_") and name not in {"load", "watch", "watch_promotions", "backup", "restore"}
)


@st.composite
def calls(draw):
    method = draw(st.sampled_from(METHODS))
    parameters = [
        each
        for each in list(inspect.signature(getattr(Metadata, method)).parameters.values())[1:]
        if each.kind not in {each.VAR_KEYWORD, each.VAR_POSITIONAL}
    ]
    odd = draw(st.sets(st.sampled_from([each.name for each in parameters]), max_size=2)) if parameters else set()
    return method, {
        each.name: draw(ODD) if each.name in odd else USUAL.get(each.name)
        for each in parameters
        if each.name in odd or each.default is each.empty
    }


@pytest.fixture(scope="module")
def playground(store):
    md = Metadata(store, prefix="odd/", actor="tester")
    md.define_type("Model", properties={"acc": float, "n": int, "s": str, "j": "json"}, index=["acc", "s", "uri"])
    md.define_type("Train", kind="execution")
    md.define_type("Group", kind="context")
    md.put_artifact("Model", name="odd", properties={"acc": 0.5, "s": "a"})
    return md


def target_artifact(md):
    """Return the artifact that the generated calls target; some of them delete or rename it."""
    try:
        return md.by_name("Model", "odd").id
    except NotFound:
        return md.put_artifact("Model", name="odd").id


async def perform(md, method, arguments):
    """Call a method and consume its result."""
    returned = getattr(md, method)(**arguments)
    if method in {"execution", "resume"}:
        async with returned:
            pass
    elif inspect.isasyncgen(returned):
        async for _ in returned:
            pass
    else:
        await returned


@pytest.mark.heavy
@settings(max_examples=sweep(150), deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
@given(call=calls())
def test_any_argument_is_applied_or_rejected_without_affecting_other_objects(playground, call):
    method, arguments = call
    if arguments.get("ref", "") is None:
        arguments["ref"] = target_artifact(playground)

    async def run(store):
        others = [store.put("others/before", "v")]
        attempt = asyncio.ensure_future(perform(playground._inner(store), method, arguments))
        others.append(store.put("others/after", "v"))
        done, _ = await asyncio.wait([attempt], timeout=30)
        assert done, "it hangs"
        error = attempt.exception()
        assert error is None or isinstance(error, SynodError | ContentError), repr(error)
        await asyncio.gather(*others)

    playground.store.call(run)
    # Whatever was accepted can be read back.
    assert all(each.id for each in playground.find_all())


def test_the_store_is_consistent_after_arbitrary_arguments(playground):
    from synod.metadata.maintenance.check import check

    report = playground.store.call(lambda inner: check(inner, prefix="odd/"))
    assert not report.count, report.faults


@pytest.mark.parametrize("actor", ["\ud83d", 5])
def test_the_actor_must_be_a_string(store, actor):
    with pytest.raises(InvalidValue, match="actor"):
        Metadata(store, actor=actor).open()


def test_errors_for_unknown_names_list_the_known_ones(lab):
    with pytest.raises(UnknownType, match="Model"), lab.execution("Train") as run:
        run.output("Modle")
    with pytest.raises(UnknownProperty, match="acc"), lab.execution("Train") as run:
        run.output("Model", properties={"accuracy": math.pi})
    with pytest.raises(AlreadyExists), lab.execution("Train") as run:
        run.output("Model", name="m")
        run.output("Model", name="m")


@pytest.mark.parametrize("method", ["gc", "usage", "check_files"])
def test_an_artifact_root_must_be_a_path(md, method):
    with pytest.raises(InvalidValue, match="an artifact root must be a string, not int"):
        getattr(md, method)(artifacts=1)


@pytest.mark.parametrize("method", ["gc", "usage"])
def test_storage_options_must_be_a_dict(md, method):
    with pytest.raises(InvalidValue, match="storage_options must be a dict, not bool"):
        getattr(md, method)(storage_options=True)


def test_progress_must_be_a_function(md):
    with pytest.raises(InvalidValue, match="progress must be a function, not bool"):
        md.gc(progress=True)


@pytest.mark.parametrize("name", ["progress", "storage_options"])
def test_false_stands_for_none_in_gc(md, name):
    assert md.gc(**{name: False}) == md.gc()
