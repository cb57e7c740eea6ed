"""Tests of text file decoding (`replica.files.textfiles`) and output escaping (`replica.text.output`)."""

import json

import pytest

from replica.files.textfiles import TextFileError, decode_text, is_toml_name, parse_toml, read_text, read_toml
from replica.text.output import json_text, printable

TEXT = 'name = "Zürich 🚀"\nrows = 1\n'


@pytest.mark.parametrize(
    "content",
    [
        TEXT.encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.encode("utf-16"),
        "\ufeff".encode("utf-16-be") + TEXT.encode("utf-16-be"),
        TEXT.encode("utf-32"),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r").encode("utf-8-sig"),
    ],
    ids=["utf-8", "bom", "utf-16", "utf-16-be", "utf-32", "windows line ends", "old line ends"],
)
def test_encoding_and_line_endings_do_not_change_what_is_read(tmp_path, content):
    file = tmp_path / "settings.toml"
    file.write_bytes(content)
    assert read_text(file) == TEXT
    assert read_toml(file) == {"name": "Zürich 🚀", "rows": 1}


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ('# first\nname = "Zürich"'.encode("cp1252"), r"line 2 is not UTF-8 \(byte 0xfc\)"),
        (TEXT.encode("utf-16-le"), "UTF-8"),
        ("rows = 1".encode("utf-16-le"), "zero bytes"),
        (b"\xff\xfe" + b"odd", "begins as UTF-16"),
    ],
    ids=["code page", "utf-16 without a bom", "ascii in utf-16 without a bom", "half a character"],
)
def test_an_undetectable_encoding_is_rejected_with_the_file_name_and_advice(content, cause):
    with pytest.raises(TextFileError, match=rf"settings\.toml: .*{cause}.*save it as UTF-8$"):
        decode_text(content, "settings.toml")


@pytest.mark.parametrize("text", ["rows = ", "a = " + "[" * 5000])
def test_invalid_toml_is_rejected_with_the_file_name(tmp_path, text):
    file = tmp_path / "settings.toml"
    file.write_text(text)
    with pytest.raises(TextFileError, match=r"settings\.toml: is not TOML"):
        read_toml(file)


def test_a_no_break_space_is_reported_with_its_line():
    with pytest.raises(TextFileError, match="line 2 has a no-break space"):
        parse_toml("a = 1\nb\u00a0= 2\n", "some.toml")


def test_the_toml_extension_is_case_insensitive():
    assert is_toml_name("LAN.TOML")
    assert not is_toml_name("toml")


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("plain [red]x[/red] C:\\new", "plain [red]x[/red] C:\\new"),
        ("Zürich – 東京 👩\u200d🔬", "Zürich – 東京 👩\u200d🔬"),
        ("a\nb\tc\r", "a\\nb\\tc\\r"),
        ("\x1b[31mred\x9b0m\x7f", "\\x1b[31mred\\x9b0m\\x7f"),
        ("\u202eabc\u2066", "\\u202eabc\\u2066"),
        ("one\u2028two", "one\\u2028two"),
        ("half \ud83d", "half \\ud83d"),
        ("tag \U000e0041", "tag \\U000e0041"),
    ],
)
def test_printable_escapes_only_control_and_invisible_characters(text, shown):
    assert printable(text) == shown


def test_non_finite_numbers_become_null_in_json():
    line = json_text({"a": [1.5, float("nan")], "b": (float("inf"), {"c": float("-inf")}), "d": True})
    assert json.loads(line, parse_constant=pytest.fail) == {"a": [1.5, None], "b": [None, {"c": None}], "d": True}
