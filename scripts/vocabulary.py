"""Check that source, tests and docs use the field's standard terms.

``python scripts/vocabulary.py [--summary] [PATH...]`` prints every use of a discouraged word with its replacement, and
exits with 1 if there is one. Words are found inside identifiers and file names too. Names that a release made public,
or that are stored on disk or sent on the wire, cannot change: ``vocabulary.txt`` lists them. A listed name is accepted
in code, in backticks and as a whole string, but not as a word of a sentence.
"""

import re
import shlex
import subprocess
import sys
import tokenize
from collections import Counter
from collections.abc import Iterator
from fnmatch import fnmatch
from functools import cache
from io import StringIO
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

REPLACEMENTS = {
    r"leisure(ly)?": "deferred, in the background",
    r"foresee\w*|foresaw": "pre-parse, predict",
    r"(un)?settl(e|es|ed|ing)": "the specific verb: flush, resolve, apply, advance, converge",
    r"carr(y|ies|ied|ying) out": "execute, apply",
    r"attachments?": "client stream",
    r"lessons?|teach(es|ers?|ing)?|taught|pupils?": "state transfer, snapshot sender, learner catch-up",
    r"wish(es|ed)?": "request",
    r"estates?|heirs?|succession": "reconfiguration, state handover",
    r"scaveng\w+": "garbage-collect",
    r"greet(s|ed|ings?)?": "handshake",
    r"offences?": "protocol error, connection error",
    r"witness(es|ed)?": "invariant checker; linearization",
    r"judg(e|es|ed|ing|e?ments?)": "check, verify; the checker",
    r"outvoted": "diverged",
    r"went back": "rolled back",
    r"anew": "again; start a new cluster identity",
    r"resting|rous(e|es|ed|ing)": "paused for low disk, quiescent, wake",
    r"(im)?patien(ce|t|tly)": "timeout, retrying",
    r"news": "events",
    r"spare followers?": "non-quorum follower",
    r"takes? effect once": "exactly-once, idempotent",
    r"(sub)?folders?": "directory",
    r"processors?": "CPU",
    r"dear(er|est)?": "expensive",
    r"whoever|somebody|nobody|anybody|everybody": "the component: the caller, the leader, no client",
}
DISCOURAGED = re.compile(r"\b(?:" + "|".join(f"({pattern})" for pattern in REPLACEMENTS) + r")\b")
PHRASES = re.compile("|".join(pattern for pattern in REPLACEMENTS if " " in pattern))
SKIPPED = (
    "scripts/vocabulary.*",
    "replica/wire/*/*",
    "tests/formats/*.json",
    "tests/golden/*.json",
    "docs/reference/figures/*.json",
)


def fixed_names() -> list[tuple[str, list[str]]]:
    """Return each name that cannot change, with the path patterns in which it is accepted."""
    lines = (shlex.split(line, comments=True) for line in (ROOT / "scripts/vocabulary.txt").read_text().splitlines())
    return [(name, patterns or ["*"]) for name, *patterns in filter(None, lines)]


def words(text: str) -> str:
    """Split identifiers into lower-case words."""
    return re.sub(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])|[_\d]", " ", text).lower()


@cache
def _is_discouraged(word: str) -> bool:
    return DISCOURAGED.search(words(word)) is not None


def without_fixed_names(path: str, text: str, names: list[str]) -> str:
    """Remove the fixed names from the places where they are names."""
    if not names:
        return text
    name = re.compile(rf"(?<!\w)(?:{'|'.join(map(re.escape, sorted(names, key=len, reverse=True)))})(?!\w)")
    quoted = re.compile(r"```.*?```|``[^`]+``|`[^`]+`|\{[^{}\n]*\}|(['\"])[^\s'\"]+\1", re.DOTALL)

    def in_prose(prose: str) -> str:
        prose = quoted.sub(lambda span: name.sub("", span[0]), prose)
        return name.sub(lambda found: found[0] if found[0].isalpha() else "", prose)

    if path.endswith(".md"):
        return in_prose(text)
    if not path.endswith(".py"):
        return name.sub("", text)
    kept, line = [], 1
    for token in tokenize.generate_tokens(StringIO(text).readline):
        code = token.type == tokenize.NAME
        kept += ["\n" * (token.start[0] - line), name.sub("", token.string) if code else in_prose(token.string), "|"]
        line = token.start[0] + token.string.count("\n")
    return "".join(kept)


def findings(path: str, text: str, fixed: list[tuple[str, list[str]]]) -> Iterator[tuple[int, str, str]]:
    """Yield line number, word and replacement for each discouraged word; line 0 is the file's name."""
    distinct = set(re.findall(r"[A-Za-z]+", f"{path} {text}"))
    if not (any(map(_is_discouraged, distinct)) or PHRASES.search(text.lower().replace("_", " "))):
        return
    names = [name for name, patterns in fixed if any(fnmatch(path, pattern) for pattern in patterns)]
    for number, line in enumerate(words(f"{path}\n{without_fixed_names(path, text, names)}").split("\n")):
        for found in DISCOURAGED.finditer(line):
            advice = next(advice for pattern, advice in REPLACEMENTS.items() if re.fullmatch(pattern, found[0]))
            yield number, found[0], advice


def main(arguments: list[str]) -> int:
    """Check the given paths, or the whole checkout."""
    paths = [argument for argument in arguments if argument != "--summary"]
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", *paths]
    fixed, counts = fixed_names(), Counter[str]()
    for path in subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout.splitlines():
        if any(fnmatch(path, pattern) for pattern in SKIPPED) or (ROOT / path).is_symlink():
            continue
        try:
            text = (ROOT / path).read_text(encoding="utf-8")
        except (UnicodeDecodeError, FileNotFoundError):  # binary, or deleted
            continue
        for number, word, advice in findings(path, text, fixed):
            counts[path] += 1
            if "--summary" not in arguments:
                print(f"{path}:{number}: {word} -> {advice}")
    if "--summary" in arguments:
        print(*(f"{count:5} {path}" for path, count in sorted(counts.items())), sep="\n")
    return bool(counts)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
