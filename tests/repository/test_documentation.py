"""Checks the Markdown files: links resolve, and documented commands and options exist."""

import functools
import importlib.util
import re
import shlex
import string
import tomllib
from pathlib import Path

import click
import pytest

from synod.cli import main
from tests.support.docs import split_session

ROOT = Path(__file__).resolve().parents[2]
PAGES = sorted(
    page
    for directory in (".", "bench", "deploy", "docs", "protos", "replica", "synod", "tests")
    for page in (ROOT.glob("*.md") if directory == "." else (ROOT / directory).rglob("*.md"))
)
FENCE = re.compile(r"^```(\w*)[^\n]*\n(.*?)^```", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"(?<!!)\[[^\]]*\]\(([^)\s]+)\)")
GENERATED = re.compile(r"^(<!-- generate:|::: )", re.MULTILINE)  # `make docs` checks the anchors of such pages
FROM_DOCSTRINGS = re.compile(r"<!-- generate:.*?<!-- /generate -->", re.DOTALL)
PREFIXES = {"sudo", "time", "exec", "env"}
SHELL_OPERATORS = {"|", ";", "&&", "||", "&", ">", ">>", "<", "2>", "2>&1"}
CELL_WORDS_MAX = 30


def named(page):
    return str(page.relative_to(ROOT))


def prose(page):
    return FENCE.sub("", page.read_text())


@functools.cache
def anchors(page):
    """Return a page's anchors, as GitHub derives them from its headings."""
    kept = set(string.ascii_lowercase + string.digits + "-_ ")
    found = set()
    for heading in re.findall(r"^#+ +(.+?) *$", prose(page), re.MULTILINE):
        text = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", heading).lower()
        found.add("".join(c for c in text if c in kept or (c.isalpha() and not c.isascii())).replace(" ", "-"))
    return found


def broken_links(page, text):
    broken = []
    for link in LINK.findall(text):
        if re.match(r"[a-z]+:", link):
            continue
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        written = target.suffix == ".md" and target.exists() and not GENERATED.search(target.read_text())
        if not target.exists() or (anchor and written and anchor not in anchors(target)):
            broken.append(link)
    return broken


def shell_commands(text):
    """Yield the commands of a shell example, as lists of words."""
    for line in text.replace("\\\n", " ").splitlines():
        try:
            words = shlex.split(line.removeprefix("$ "), comments=True)
        except ValueError:
            continue  # a quoted string that spans lines
        command = []
        for word in [*words, ";"]:
            if word in SHELL_OPERATORS or word.endswith(";"):
                while command and (command[0] in PREFIXES or re.match(r"\w+=", command[0])):
                    command.pop(0)
                if command:
                    yield command
                command = []
            else:
                command.append(word)


def command_error(words):
    """Return the error in one of this project's commands; None if it is valid or belongs to another program."""
    program = words[0].rpartition("/")[2]
    if program == "synod":
        return synod_error(words[1:])
    if re.fullmatch(r"python[\d.]*", program) and words[1:2] == ["-m"]:
        return module_error(words[2], words[3:])
    if program == "make":
        targets = set(re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
        asked = [word for word in words[1:] if not word.startswith("-") and "=" not in word]
        return next((f"no target {word}" for word in asked if word not in targets), None)
    return None


def synod_error(words):
    command, path = main, "synod"
    known = options(command)
    for word in (word.partition("|")[0] for word in words):  # `add|remove` stands for either
        if word.startswith("--"):
            name = word.partition("=")[0]
            if name not in known:
                return f"{path} has no {name}"
        elif isinstance(command, click.Group) and re.fullmatch(r"[a-z][a-z-]*", word):
            below = command.get_command(click.Context(command), word)
            if below is None:
                return None if path == "synod protocol" else f"{path} has no command {word}"  # it takes a NAME too
            command, path = below, f"{path} {word}"
            known = known | options(command)
    return None


def options(command):
    named = {name for one in command.params for name in (*one.opts, *one.secondary_opts)}
    return named | {"--help"}


def module_error(module, words):
    ours = {"bench", "deploy", "replica", "scripts", "synod", "tests"}
    if module.partition(".")[0] not in ours or module.endswith("NAME"):
        return None
    try:
        found = importlib.util.find_spec(module)
    except ModuleNotFoundError:
        found = None
    if found is None or found.origin is None:
        return f"no module {module}"
    source = sources(Path(found.origin)).replace("/--", '"--')  # Click declares "--flag/--no-flag"
    asked = [word.partition("=")[0] for word in words if word.startswith("--")]
    return next((f"{module} has no {name}" for name in asked if f'"{name}' not in source), None)


@functools.cache
def sources(path):
    files = path.parent.rglob("*.py") if path.name == "__init__.py" else [path]
    return "".join(file.read_text() for file in files) + '"--help'


@pytest.mark.parametrize("page", PAGES, ids=named)
def test_every_link_leads_to_a_file_and_a_heading(page):
    assert broken_links(page, prose(page)) == []


@pytest.mark.parametrize("page", PAGES, ids=named)
def test_every_documented_command_and_option_exists(page):
    commands = [
        words
        for kind, text in FENCE.findall(page.read_text())
        if kind in {"sh", "bash", "console"}
        for script in ([command for command, _ in split_session(text)] if kind == "console" else [text])
        for words in shell_commands(script)
    ]
    commands += [
        words for text in re.findall(r"`([^`\n]+)`", prose(page)) for words in shell_commands(text) if len(words) > 1
    ]
    assert [(shlex.join(words), wrong) for words in commands if (wrong := command_error(words))] == []


def long_cells(text):
    """Return the table cells that have grown into paragraphs."""
    cells = [cell.strip() for row in re.findall(r"^ *\|.*", text, re.MULTILINE) for cell in row.split("|")]
    return [cell for cell in cells if len(cell.split()) > CELL_WORDS_MAX]


def test_no_table_cell_of_the_guides_or_the_reference_is_a_paragraph():
    pages = [page for page in (ROOT / "docs").rglob("*.md") if page.parent.name != "internals"]
    written = {named(page): FROM_DOCSTRINGS.sub("", prose(page)) for page in pages}
    assert {name: cells for name, text in written.items() if (cells := long_cells(text))} == {}


def test_long_cells_are_found():
    longest, too_long = (" ".join(["word"] * count) for count in (CELL_WORDS_MAX, CELL_WORDS_MAX + 1))
    assert long_cells(f"{too_long} outside\n| {longest} | {too_long} |") == [too_long]


def test_the_product_has_one_description():
    description = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["description"].removeprefix("A ")
    texts = [(ROOT / name).read_text() for name in ("README.md", "docs/index.md", "mkdocs.yml")] + [main.help]
    assert [description.removesuffix(".") in " ".join(text.split()) for text in texts] == [True] * 4


def test_broken_links_are_found():
    text = "[a](README.md) [b](nowhere.md) [c](README.md#no-such-heading) [d](https://example.org/x)"
    assert broken_links(ROOT / "README.md", text) == ["nowhere.md", "README.md#no-such-heading"]


@pytest.mark.parametrize(
    ("line", "wrong"),
    [
        ("synod put a b --json | cat", None),
        ("synod putt a b", "synod has no command putt"),
        ("FOO=1 synod cluster up --sideways", "synod cluster up has no --sideways"),
        ("python -m bench.micro.scales", "no module bench.micro.scales"),
        ("python3 -m bench.micro.scale --sideways 3", "bench.micro.scale has no --sideways"),
        ("make demo V=1", None),
        ("make tea", "no target tea"),
    ],
)
def test_commands_that_do_not_exist_are_found(line, wrong):
    assert next(filter(None, map(command_error, shell_commands(line))), None) == wrong


def test_the_guides_for_applications_import_nothing_from_replica():
    navigation = (ROOT / "mkdocs.yml").read_text().partition("- Program:")[2].partition("- Research:")[0]
    guides = re.findall(r"how-to/\S+", navigation)
    assert "how-to/datasets.md" in guides
    assert [
        each
        for each in guides
        if re.search(r"import replica|from replica\S* import", (ROOT / "docs" / each).read_text())
    ] == []
