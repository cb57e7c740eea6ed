"""The protocol driver, with a scripted protocol."""

from __future__ import annotations

import random

import msgspec
import pytest

from replica.consensus.codec import Codec, MalformedValue
from replica.consensus.interface import (
    Capabilities,
    Command,
    Configuration,
    ConfigurationError,
    Context,
    Discard,
    Effects,
    Event,
    Member,
    Message,
    Options,
    Persist,
    Persisted,
    Proposed,
    Protocol,
    ProtocolSpec,
    Put,
    ReadRequested,
    Reason,
    Record,
    Sealed,
    Send,
    SnapshotInstalled,
    SnapshotTaken,
    Status,
    TimerFired,
    validate_configuration,
)
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver


class Note(Record, frozen=True, tag=1):
    text: str


class Word(Message, frozen=True, tag=1):
    text: str


class NoOptions(msgspec.Struct, frozen=True):
    pause_s: float = 1.0


class Scripted(Protocol):
    """Returns prepared effects, and records the events that it receives."""

    def __init__(self, context: Context, options: NoOptions) -> None:
        self.context = context
        self.options = options
        self.script: list[Effects] = []
        self.told: list[list[Event]] = []

    patient = False

    def start(self, now):
        return Effects()

    def step(self, now, events):
        self.told.append(list(events))
        return self.script.pop(0) if self.script else Effects()

    def snapshot_mark(self, frontier):
        return f"mark of {frontier}".encode()

    def status(self):
        return Status(role="scripted", leader=None, ballot="", decided=0, delivered=0, accepting=True)


SPEC = ProtocolSpec(
    name="scripted",
    summary="for tests",
    capabilities=Capabilities(
        total_order=True,
        transactions=True,
        compare_and_set=True,
        exactly_once=True,
        reads=frozenset({"log"}),
        routing="leader",
        crash_recovery=True,
        reconfiguration=True,
    ),
    messages=(Word,),
    tables={"notes": Note},
    options=NoOptions,
    create=Scripted,
    validate=lambda configuration, options: None,
)

CONFIGURATION = Configuration(1, (Member(1), Member(2)), "scripted")


class EmptyLog:
    def get(self, table, key):
        return None

    def scan(self, table, first, last):
        return iter(())


def new_driver(spec: ProtocolSpec = SPEC, manifest: SnapshotManifest | None = None, **arguments) -> ProtocolDriver:
    return ProtocolDriver(
        lambda name: spec,
        replica=1,
        manifest=manifest or SnapshotManifest(CONFIGURATION),
        stable=lambda _: EmptyLog(),
        randomness=random.Random(1),
        incarnation=1,
        applied=arguments.pop("applied", 0),
        **arguments,
    )


def scripted(driver: ProtocolDriver) -> Scripted:
    assert isinstance(driver.protocol, Scripted)
    return driver.protocol


def put(text: str) -> Put:
    return Put("notes", text.encode(), Note(text))


def test_the_writes_of_a_step_form_one_group_and_messages_wait_for_their_tickets():
    driver = new_driver()
    scripted(driver).script = [
        Effects(
            persists=[Persist(1, (put("a"),)), Persist(2, (put("b"),))],
            sends=[Send((2,), Word("now")), Send((2,), Word("after 1"), 1), Send((2,), Word("after 2"), 2)],
        )
    ]
    result = driver.step(0.0, [TimerFired("x")])
    assert result.group == 1
    assert result.writes == [put("a"), put("b")]
    assert [send.message for send in result.sends] == [Word("now")]
    released = driver.durable(0.0, 1)
    assert [send.message for send in released.sends] == [Word("after 1"), Word("after 2")]
    assert scripted(driver).told[-1] == [Persisted(1), Persisted(2)]


def test_a_message_for_a_ticket_that_is_durable_leaves_at_once():
    driver = new_driver()
    scripted(driver).script = [Effects(persists=[Persist(1, (put("a"),))])]
    driver.step(0.0, [TimerFired("x")])
    driver.durable(0.0, 1)
    scripted(driver).script = [Effects(sends=[Send((2,), Word("late"), 1)])]
    assert len(driver.step(0.0, [TimerFired("x")]).sends) == 1


def test_deferred_persisted_events_come_first_in_the_next_step():
    driver = new_driver()
    scripted(driver).script = [Effects(persists=[Persist(1, (put("a"),))], sends=[Send((2,), Word("vote"), 1)])]
    driver.step(0.0, [TimerFired("x")])
    scripted(driver).patient = True
    assert [send.message for send in driver.durable(0.0, 1, defer=True).sends] == [Word("vote")]
    assert driver.has_deferred_events
    assert len(scripted(driver).told) == 1
    driver.step(0.0, [ReadRequested(1)])
    assert scripted(driver).told[-1] == [Persisted(1), ReadRequested(1)]
    assert not driver.has_deferred_events


def test_persisted_events_are_not_deferred_if_the_protocol_needs_them_at_once():
    driver = new_driver()
    scripted(driver).script = [Effects(persists=[Persist(ticket, (put("a"),))]) for ticket in (1, 2)]
    for _ in range(2):
        driver.step(0.0, [TimerFired("x")])
    scripted(driver).patient = True
    driver.durable(0.0, 1, defer=True)
    scripted(driver).patient = False
    driver.durable(0.0, 2, defer=True)
    assert scripted(driver).told[-1] == [Persisted(1), Persisted(2)]


def test_several_groups_may_become_durable_together_and_each_once():
    driver = new_driver()
    scripted(driver).script = [
        Effects(persists=[Persist(ticket, (put("a"),))], sends=[Send((2,), Word(str(ticket)), ticket)])
        for ticket in (1, 2, 3)
    ]
    assert [driver.step(0.0, [TimerFired("x")]).group for _ in range(3)] == [1, 2, 3]
    assert [send.message for send in driver.durable(0.0, 2).sends] == [Word("1"), Word("2")]
    assert driver.durable(0.0, 2).sends == []
    assert driver.durable_group == 2
    with pytest.raises(ValueError, match="never issued"):
        driver.durable(0.0, 9)


def test_messages_released_early_are_sent_once_and_the_protocol_is_still_notified():
    driver = new_driver()
    scripted(driver).script = [
        Effects(persists=[Persist(ticket, (put("a"),))], sends=[Send((2,), Word(str(ticket)), ticket)])
        for ticket in (1, 2)
    ]
    assert [driver.step(0.0, [TimerFired("x")]).group for _ in range(2)] == [1, 2]
    assert [send.message for send in driver.release(1)] == [Word("1")]
    assert [send.message for send in driver.durable(0.0, 2).sends] == [Word("2")]
    assert scripted(driver).told[-1] == [Persisted(1), Persisted(2)]


def test_due_timers_fire_in_time_order_after_the_events_of_the_step():
    driver = new_driver()
    scripted(driver).script = [Effects(timers={"late": 3.0, "early": 1.0, "never": 9.0})]
    driver.step(0.0, [TimerFired("x")])
    assert driver.next_deadline() == 1.0
    driver.step(5.0, [ReadRequested(1)])
    assert scripted(driver).told[-1] == [ReadRequested(1), TimerFired("early"), TimerFired("late")]
    assert driver.next_deadline() == 9.0
    scripted(driver).script = [Effects(timers={"never": None})]
    driver.step(5.0, [ReadRequested(2)])
    assert driver.next_deadline() is None


def test_a_step_without_events_or_due_timers_does_not_call_the_protocol():
    driver = new_driver()
    driver.step(0.0, [])
    assert scripted(driver).told == []


def test_between_the_seal_and_the_switch_everything_is_refused_definitely():
    driver = new_driver()
    following = Configuration(2, (Member(1), Member(3)), "scripted")
    scripted(driver).script = [Effects(sealed=Sealed(7, following), timers={"x": 1.0})]
    assert driver.step(0.0, [TimerFired("x")]).sealed == Sealed(7, following)
    assert driver.next_deadline() is None
    result = driver.step(2.0, [Proposed((Command(b"c"),)), ReadRequested(4)])
    assert [(r.reason, r.definite) for r in result.rejections] == [(Reason.SEALED, True)]
    assert [(r.token, r.reason) for r in result.refused_reads] == [(4, Reason.SEALED)]

    manifest = driver.manifest_after_seal("snapshot")
    assert manifest == SnapshotManifest(following, frontier=7, base=7, snapshot="snapshot")
    writes = driver.manifest_writes(manifest)
    assert writes[0] == Put(META_TABLE, MANIFEST_KEY, manifest)
    assert [write.table for write in writes[1:] if isinstance(write, Discard)] == ["notes"]
    driver.switch(3.0, manifest, installed=False)
    assert (driver.epoch, driver.sealed) == (2, None)
    context = scripted(driver).context
    assert (context.applied, context.base, context.snapshot) == (7, 7, 7)


def test_a_snapshot_in_the_same_epoch_is_reported_to_the_running_protocol():
    driver = new_driver()
    before = driver.protocol
    taken = SnapshotManifest(CONFIGURATION, frontier=5, snapshot="own")
    assert driver.manifest_writes(taken) == [Put(META_TABLE, MANIFEST_KEY, taken)]
    driver.switch(0.0, taken, installed=False)
    driver.switch(0.0, SnapshotManifest(CONFIGURATION, frontier=9, snapshot="fetched"), installed=True)
    assert driver.protocol is before
    assert scripted(driver).told == [[SnapshotTaken(5)], [SnapshotInstalled(9)]]


def test_a_snapshot_mark_reaches_the_protocol_that_installs_or_restarts_from_it():
    driver = new_driver(manifest=SnapshotManifest(CONFIGURATION, base=3, snapshot="older"))
    taken = driver.manifest_at(5, "own")
    assert taken == SnapshotManifest(CONFIGURATION, frontier=5, base=3, snapshot="own", mark=b"mark of 5")
    elsewhere = new_driver(manifest=SnapshotManifest(CONFIGURATION, base=3))
    elsewhere.switch(0.0, taken, installed=True)
    assert scripted(elsewhere).told == [[SnapshotInstalled(5, b"mark of 5")]]
    restarted = new_driver(manifest=elsewhere.manifest)
    assert scripted(restarted).context.snapshot_mark == b"mark of 5"


def test_no_switch_while_a_group_is_in_flight_and_none_backwards():
    driver = new_driver(manifest=SnapshotManifest(msgspec.structs.replace(CONFIGURATION, epoch=3)))
    with pytest.raises(ValueError, match="behind the current epoch"):
        driver.switch(0.0, SnapshotManifest(CONFIGURATION), installed=False)
    with pytest.raises(ValueError, match="not sealed"):
        driver.manifest_after_seal("x")
    scripted(driver).script = [Effects(persists=[Persist(1, (put("a"),))])]
    driver.step(0.0, [TimerFired("x")])
    with pytest.raises(ValueError, match="in flight"):
        driver.switch(0.0, SnapshotManifest(driver.configuration, frontier=1), installed=True)


def test_a_protocol_may_not_declare_the_meta_table():
    with pytest.raises(ValueError, match="reserved table 'meta'"):
        new_driver(msgspec.structs.replace(SPEC, tables={"meta": Note}))


def test_an_admission_is_passed_on():
    driver = new_driver(voting=False)
    assert not scripted(driver).context.voting
    driver.admit(0.0)
    assert driver.voting
    assert len(scripted(driver).told) == 1


@pytest.mark.parametrize(
    ("ids", "options", "named"),
    [
        ((), {}, "at least one"),
        ((0, 1), {}, "not a positive"),
        ((1, 1), {}, "more than once"),
        ((1,), {"speed": 3}, r"options\.speed"),
        ((1,), {"pause_s": "long"}, "pause_s"),
    ],
)
def test_a_configuration_that_cannot_work_is_refused_naming_the_field(ids: tuple[int, ...], options: Options, named):
    with pytest.raises(ConfigurationError, match=named):
        validate_configuration(SPEC, Configuration(1, tuple(map(Member, ids)), "scripted", options))


def test_a_configuration_knows_its_members():
    configuration = Configuration(1, (Member(3, zone="b"), Member(1, zone="a")), "scripted")
    assert configuration.replicas == (1, 3)
    assert configuration.member(3) == Member(3, zone="b")
    assert configuration.member(2) is None


def test_malformed_messages_and_records_are_detected():
    codec = Codec(SPEC)
    assert codec.decode_message(codec.encode(Word("hello"))) == Word("hello")
    assert codec.decode_record("notes", codec.encode(Note("hello"))) == Note("hello")
    with pytest.raises(MalformedValue):
        codec.decode_message(b"\xc1")
    with pytest.raises(MalformedValue):
        codec.decode_record("notes", codec.encode(Word("hello"))[:-1])
    with pytest.raises(KeyError):
        codec.decode_record("unknown", b"")
