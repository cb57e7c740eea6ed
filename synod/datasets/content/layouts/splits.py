"""Train, validation and test splits of a directory, by the conventions of Hugging Face `datasets`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from replica.extras import extra
from synod.datasets.content.options import describe_guess
from synod.filestore.errors import NotATable

Splits = dict[str, list[str]]
"""File names by split."""

KEYWORDS: Final = {
    "train": "train|training",
    "validation": "validation|valid|val|dev",
    "test": "test|testing|eval|evaluation",
}

SEVERAL_SPLITS: Final = describe_guess(
    "in several splits by its path", "rename it, or set splits to false (--no-splits)"
)

_SHARD: Final = re.compile(r"(?:data/)?(\w[\w.]*)-\d{5}-of-\d{5}[^/]*\.[^/]*")
_PARTITION: Final = re.compile(r"[^/=]+=[^/]*/")
_WORD: Final = {name: re.compile(rf"(?i)(?:^|[-._ 0-9/])(?:{words})[-._ 0-9/]") for name, words in KEYWORDS.items()}


def splits_by_name(names: Sequence[str]) -> Splits:
    """Infer splits from shard names, else directory names, else file names. Empty if there are none.

    Unlike in `datasets`, one keyword among other files (``test_results.csv``) makes no split and drops nothing.
    """
    found: Splits = {}
    for name in names:
        if (shard := _SHARD.fullmatch(name)) and name.startswith("data/"):
            found.setdefault(shard[1], []).append(name)
    if found:
        return dict(sorted(found.items(), key=lambda item: [*KEYWORDS, item[0]].index(item[0])))
    directories = {name.rpartition("/")[0] for name in names}
    for split, word in _WORD.items():
        matching = {each for each in directories if word.search(_PARTITION.sub("", f"{each}/"))}
        found[split] = [name for name in names if name.rpartition("/")[0] in matching] if matching else []
    if not any(found.values()):
        found = {split: [n for n in names if word.search(n.rpartition("/")[2])] for split, word in _WORD.items()}
    found = {split: members for split, members in found.items() if members}
    return found if len(found) > 1 or any(len(members) == len(names) for members in found.values()) else {}


def splits_above_classes(names: Sequence[str]) -> Splits:
    """Like `splits_by_name`, but the outermost directory decides: ``test/train/1.png`` is a test image of a train."""
    found = splits_by_name(names)
    if sum(map(len, found.values())) == len(set[str]().union(*found.values())):
        return found

    def outermost(name: str) -> str:
        return next((part for part in name.split("/") if any(names_split(part, split) for split in found)), "")

    found = {split: [n for n in members if names_split(outermost(n), split)] for split, members in found.items()}
    return {split: members for split, members in found.items() if members}


def names_split(directory: str, split: str) -> bool:
    """Return True if a directory's name stands for a split, as ``val2017`` does for ``validation``."""
    return directory == split or (split in _WORD and _WORD[split].search(f"{directory}/") is not None)


def is_named_as_split(name: str) -> bool:
    """Return True for a file such as ``train.csv``."""
    return re.fullmatch("|".join(KEYWORDS.values()), name.rpartition("/")[2].partition(".")[0].lower()) is not None


def splits_by_card(card: bytes, names: Sequence[str], config: str | None) -> Splits | None:
    """Return the splits that a README's YAML header declares, or None. Raises `NotATable`."""
    header = re.match(rb"\s*---\r?\n(.*?)\r?\n---", card, re.DOTALL)
    if header is None or not re.search(rb"(?m)^configs\s*:", header[1]):
        return None
    with extra("data"):
        import yaml
    try:
        chosen = _choose(yaml.safe_load(header[1])["configs"], config)
        prefix = f"{chosen['data_dir'].strip('/')}/".removeprefix("./") if chosen.get("data_dir") else ""
        inside = [name.removeprefix(prefix) for name in names if name.startswith(prefix)]
        declared = chosen.get("data_files", "**")
        if isinstance(declared, list) and all(isinstance(each, dict) for each in declared):
            declared = {each["split"]: each["path"] for each in declared}
        if isinstance(declared, dict):
            found = {str(split): _matching(patterns, inside) for split, patterns in declared.items()}
        else:
            found = ({} if "data_files" in chosen else splits_by_name(inside)) or {"train": _matching(declared, inside)}
    except (yaml.YAMLError, LookupError, TypeError, AttributeError, re.error) as error:
        raise NotATable(f"README.md: its configs cannot be read ({error!r}): fix them, or set splits") from None
    return {split: [prefix + name for name in members] for split, members in found.items()}


def _choose(configs: list[dict[str, Any]], wanted: str | None) -> dict[str, Any]:
    named = {str(each.get("config_name", "default")): each for each in configs}
    if wanted is None:
        marked = [name for name, each in named.items() if each.get("default") or len(named) == 1]
        wanted = marked[0] if marked else "default"
    if wanted not in named:
        raise NotATable(f"README.md declares the configurations {', '.join(named)}: set config to one of them")
    return named[wanted]


def _matching(patterns: str | list[str], names: Sequence[str]) -> list[str]:
    wildcards = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*", "?": "[^/]"}
    found: dict[str, None] = {}
    for pattern in [patterns] if isinstance(patterns, str) else patterns:
        tokens = re.findall(r"\*\*/?|\[[^\]]+\]|.", pattern.removeprefix("./"))
        parts = (wildcards.get(t) or (t.replace("[!", "[^") if len(t) > 1 else re.escape(t)) for t in tokens)
        found.update(dict.fromkeys(filter(re.compile("".join(parts)).fullmatch, names)))
    return list(found)
