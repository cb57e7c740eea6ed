"""Jepsen's histories get their verdicts in every layout, and a line that cannot be read is named."""

from random import Random

import pytest

from replica.verification import HistoryError, Verdict, check, parse_history

LAYOUTS = {
    "maps": ("", "{{:process {}, :type :{}, :f :{}, :value {}, :time 7}}", ""),
    "vector": ("[", " {{:type :{1} :process {0} :f :{2} :value {3}}}", "]"),
    "list": ("(", "{{:process {}, :type :{}, :f :{}, :value {}}} ; a comment\r", "\n)"),
    "records": ("", "#jepsen.history.Op{{:process {}, :type :{}, :f :{}, :value {}, :error #object[a.B 0x1f]}}", ""),
    "text": ("", "{}\t:{}\t:{}\t{}\tan error {{", ""),
    "old log": ("", "INFO  jepsen.util - {}   :{} :{}  {}", "\nINFO  jepsen.util - 5 nodes are up"),
    "log": ("", "2024-01-01 10:00:00,000{{GMT}}\tINFO\t[worker 3] jepsen.print: {}\t:{}\t:{}\t{}", "\n\tat a.b(c:1)"),
}


def spell(events, layout="maps"):
    before, line, after = LAYOUTS[layout]
    return (before + "\n".join(line.format(*each.split(maxsplit=3)) for each in events.split("; ")) + after).encode()


def done(process, function, value, outcome="ok"):
    asked = "nil" if function == "read" and not value.startswith("[") else value
    return f"{process} invoke {function} {asked}; {process} {outcome} {function} {value}"


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize(
    ("events", "is_linearizable"),
    [
        ([done(0, "read", "nil"), done(0, "write", "1"), done(1, "cas", "[1 2]"), done(0, "read", "2")], True),
        ([done(0, "write", "1"), done(0, "read", "nil")], False),
        ([done(0, "write", "1", "info"), done(1, "read", "nil"), done(1, "read", "1")], True),
        ([done(0, "write", "1", "fail"), done(1, "read", "1")], False),
        ([done(0, "write", "1"), done(0, "cas", "[1 2]", "fail"), done(0, "read", "1")], True),
        (["0 invoke write 1", ":nemesis info start {:a #{1}}", done(1, "read", "1")], True),
        ([done(0, "write", "[:a 1]"), done(0, "read", "[:b nil]"), done(0, "cas", "[:a [1 2]]")], True),
        ([done(0, "write", "[1 1]"), done(0, "read", '["1" 1]')], False),
        ([done(0, "write", "1"), done(0, "read", "true")], False),
        ([done(0, "write", '"a b"'), done(0, "read", '"a b"')], True),
    ],
)
def test_every_layout_gives_the_verdict(layout, events, is_linearizable):
    verdict = check(parse_history(spell("; ".join(events), layout))).verdict
    assert verdict is (Verdict.OK if is_linearizable else Verdict.VIOLATION)


def test_registers_can_begin_with_a_value():
    content = spell(f"{done(0, 'read', '[1 0]')}; {done(0, 'cas', '[2 [0 5]]')}")
    assert check(parse_history(content)).verdict is Verdict.VIOLATION
    assert check(parse_history(content, initial=0)).verdict is Verdict.OK


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize(
    ("third", "message"),
    [
        ("1 ok read 1", "has invoked no :read"),
        ("0 invoke write 2", "has not completed line 2"),
        ("0 done write 1", "the type is :done"),
        ("0 ok write 2", "its invocation on line 2 differ"),
        ("1 invoke append 1", "no :append"),
        ("1 invoke cas 1", r"must be \[old new\]"),
        ("1 invoke write [1 2]", "names a key"),
        ("1 invoke write {:a 1}", "a register holds"),
        ("1 invoke write {:a}", "malformed"),
        ("1 invoke write `", "not EDN"),
    ],
)
def test_a_line_that_cannot_be_read_is_named(layout, third, message):
    with pytest.raises(HistoryError, match=f"^line 3: .*{message}"):
        parse_history(spell(f"5 invoke read nil; 0 invoke write 1; {third}; 0 ok write 1", layout))


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_client_without_a_number_is_not_left_out(layout):
    with pytest.raises(HistoryError, match=r"^line 3: .*must be a number"):
        parse_history(spell(f"{done(0, 'write', '1')}; {done(':a', 'read', '2')}", layout))


@pytest.mark.parametrize("layout", ["maps", "vector", "text", "old log"])
def test_a_history_that_is_cut_within_an_event_is_refused(layout):
    content = spell(done(0, "write", "1"), layout)
    with pytest.raises(HistoryError, match=r"^line 2: "):
        parse_history(content[: content.rindex(b":write") + 3])


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("layout", ["vector", "text"])
def test_a_byte_order_mark_changes_nothing(layout, encoding):
    content = spell(done(0, "write", "1"), layout)
    assert parse_history(content.decode().encode(encoding)) == parse_history(content)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_damaged_files_raise_no_other_error(layout):
    draw, whole = Random(0), spell(f"{done(0, 'write', '[1 1]')}; {done(1, 'cas', '[1 [1 2]]')}", layout)
    pieces = [*'[]{}()"\\#^:;1 \n\xff', "#_", "#{", "#:a", "1/0", "1e999M", "9" * 5000, "[" * 5000, '"\\u12"', "##NaN"]
    refused = 0
    for _ in range(400):
        content = bytearray(whole)
        for _ in range(draw.randint(1, 3)):
            at = draw.randrange(len(content))
            content[at : at + draw.randint(0, 3)] = draw.choice(pieces).encode("latin-1")
        try:
            check(parse_history(bytes(content)))
        except HistoryError:
            refused += 1
    assert 0 < refused < 400
