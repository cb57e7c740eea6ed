"""Tokenizer adapter: maps each position of a model's output to the characters that it covers.

A transformer has one position per token, plus special tokens and padding. Hypotheses label characters (or the elements
of a list of words). The tokenizer's offsets connect the two. Positions that cover no character are masked.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, TypeAlias, get_args

import numpy as np

from replica.extras import install_packages_command
from synod.datasets.inspection.errors import InspectionError, MissingLibrary, WrongShape
from synod.datasets.inspection.records import Array

Pool: TypeAlias = Literal["mean", "max", "first", "last"]
Overlap: TypeAlias = Literal["any", "all", "first", "exact"]

CHARACTERS: Final = "characters"
"""The ``tokenizer`` value for a model with one position per character, or per element of a list."""


@dataclass(frozen=True, slots=True)
class Tokens:
    """The tokens of one record."""

    count: int
    """The number of input positions, including special tokens but not padding."""
    positions: Array
    """The positions that cover characters."""
    starts: Array
    """For each row, its first index into ``positions``. A row is a token, or a word if pieces are pooled."""
    spans: Array
    """(rows, 2): the characters (or list elements) of each row."""
    ids: Sequence[int] | None = None


class Tokenizer:
    """A tokenizer, with the rules that align a model's positions with labels.

    Args:
        source: a fast tokenizer of ``transformers``, a ``tokenizers.Tokenizer``, ``"characters"``, or a function from a
            text to its tokens, as ``(start, end)`` offsets (None for a special token) or as substrings.
        pool: combine the pieces of each word into one row.
        overlap: when a yes/no hypothesis holds for a token: if it holds for ``any`` of its characters, for ``all``, or
            for the ``first``. ``exact`` rejects a token whose characters disagree.
        max_tokens: truncate longer texts. The default is the truncation that a ``tokenizers.Tokenizer`` has enabled.
        limit: reject texts that have more tokens than this.
        padding_side: where the model's own code pads. The default is the tokenizer's setting, or else ``right``.
    """

    def __init__(
        self,
        source: Any,
        *,
        pool: Pool | None = None,
        overlap: Overlap = "any",
        max_tokens: int | None = None,
        limit: int | None = None,
        padding_side: Literal["left", "right"] | None = None,
    ) -> None:
        for name, value, allowed in (
            ("pool", pool, (None, *get_args(Pool))),
            ("overlap", overlap, get_args(Overlap)),
            ("padding_side", padding_side, (None, "left", "right")),
        ):
            if value not in allowed:
                raise InspectionError(f"{name} must be one of {allowed}, not {value!r}")
        if max_tokens is not None and max_tokens < 1:
            raise InspectionError(f"max_tokens must be at least 1, not {max_tokens}")
        self.pool, self.overlap, self._max_tokens, self._limit = pool, overlap, max_tokens, limit
        require_offsets(getattr(source, "backend_tokenizer", source))
        self._source = source
        self._backend: Any = None
        self._pad_id = 0
        side = "right"
        if hasattr(source, "backend_tokenizer"):
            self._backend = _copy(source.backend_tokenizer)
            # The backend retains the truncation of its last call, which is not a user setting.
            self._backend.no_truncation()
            self._pad_id, side = source.pad_token_id or 0, source.padding_side
            self._limit = limit or source.model_max_length
        elif hasattr(source, "encode_batch") and hasattr(source, "to_str"):
            self._backend = _copy(source)
            if source.padding:
                self._pad_id, side = source.padding["pad_id"], source.padding["direction"]
        elif hasattr(source, "convert_tokens_to_ids"):
            raise InspectionError(f"{type(source).__name__} reports no offsets: load a fast tokenizer (use_fast=True)")
        elif not callable(source) and source != CHARACTERS:
            raise InspectionError(
                f"{source!r:.80} is not a tokenizer: give one of Hugging Face, {CHARACTERS!r}, or a function from a "
                "text to its tokens; huggingface_model() loads a model and its tokenizer by name"
            )
        self.padding_side = padding_side or side
        if self._backend is not None:
            self._backend.no_padding()
            if max_tokens is not None:
                self._backend.enable_truncation(max_tokens)
        vocabulary = "" if self._backend is None else hashlib.sha256(self._backend.to_str().encode()).hexdigest()
        self.key = f"{vocabulary} {pool} {max_tokens} {self.padding_side}"
        """The settings that are part of the activation cache's key."""

    @classmethod
    def of(cls, source: Any, pool: Pool | None = None) -> Tokenizer | None:
        """Wrap ``source`` unless it is None or already a `Tokenizer`."""
        if source is not None and not isinstance(source, Tokenizer):
            return cls(source, pool=pool)
        if pool is not None and (source is None or source.pool != pool):
            raise InspectionError("pool needs a tokenizer; with a Tokenizer(...), give pool as its argument")
        return source

    def __call__(self, records: Sequence[Any]) -> list[Tokens]:
        """Tokenize texts, or lists of words."""
        found = [self._by_function(each) if self._backend is None else self._by_backend(each) for each in records]
        for record, tokens in zip(records, found, strict=True):
            if not len(tokens.positions):
                raise InspectionError(f"the record {record!r:.80} has no tokens; leave such records out")
            if self._limit is not None and tokens.count > self._limit:
                raise WrongShape(
                    f"the record {record!r:.80} has {tokens.count} tokens and the model takes {self._limit}: "
                    f"split it, or truncate with max_tokens={self._limit}"
                )
        return found

    def inputs(self, records: Sequence[Any]) -> dict[str, Array]:
        """Build a transformer's inputs, padded on the right so that padding moves no position."""
        if self._backend is None:
            raise InspectionError("this tokenizer has no vocabulary: give encode= to build the model's input")
        tokens = self(records)
        counts = np.array([each.count for each in tokens])
        mask = np.arange(counts.max()) < counts[:, None]
        ids = np.full(mask.shape, self._pad_id, np.int64)
        ids[mask] = [number for each in tokens for number in each.ids or ()]
        return {"input_ids": ids, "attention_mask": mask.astype(np.int64)}

    def check(self, records: Sequence[Any], encoded: Any) -> None:
        """Reject token ids from the caller's ``encode`` that differ from this tokenizer's."""
        ids = encoded.get("input_ids") if hasattr(encoded, "get") else None
        if ids is None or self._backend is None:
            return
        for record, tokens, row in zip(records, self(records), ids.tolist(), strict=True):
            used = row[-tokens.count :] if self.padding_side == "left" else row[: tokens.count]
            if used != tokens.ids:
                raise WrongShape(
                    f"encode and the tokenizer disagree on the tokens of {record!r:.80}: leave encode out, or use the "
                    "same special tokens, max_tokens and padding_side in both"
                )

    def _by_backend(self, record: Any) -> Tokens:
        is_text = isinstance(record, str)
        if not is_text and not (isinstance(record, Sequence) and all(isinstance(word, str) for word in record)):
            raise WrongShape(f"a tokenizer takes texts or lists of words, and a record is {record!r:.80}")
        # Words are encoded as their sentence: a byte-level tokenizer would otherwise drop the spaces between them.
        text, ends = (record, []) if is_text else _join_words(record)
        encoding = self._backend.encode(text)
        words = encoding.word_ids
        spans = [None if word is None else span for span, word in zip(encoding.offsets, words, strict=True)]
        if not is_text:
            spans = [span and _words_of(span, ends) for span in spans]
            words = [span and span[0] for span in spans]
        return self._tokens(record, spans, words, encoding.ids)

    def _by_function(self, record: Any) -> Tokens:
        spans: list[Any] = []
        end = 0
        pieces = [(i, i + 1) for i in range(len(record))] if self._source == CHARACTERS else self._source(record)
        for piece in pieces:
            span = piece
            if isinstance(piece, str):
                start = record.find(piece, end) if isinstance(record, str) else -1
                # Skipped letters mean that the token was normalised, and matched somewhere else by accident.
                if start < 0 or any(letter.isalnum() for letter in record[end:start]):
                    raise WrongShape(
                        f"the token {piece!r:.40} is not the next part of {record!r:.80}: return (start, end) offsets"
                    )
                span = start, (end := start + len(piece))
            elif piece is not None and not (np.shape(piece) == (2,) and 0 <= piece[0] <= piece[1] <= len(record)):
                raise WrongShape(f"the tokenizer returned {piece!r:.40}, not a (start, end) span of {record!r:.80}")
            spans.append(span)
        spans = spans[: self._max_tokens]
        # Words are separated by white space.
        breaks = np.cumsum([not isinstance(record, str) or each.isspace() for each in record])
        words = [None if span is None or span[0] == span[1] else int(breaks[span[1] - 1]) for span in spans]
        return self._tokens(record, spans, words, None)

    def _tokens(self, record: Any, spans: list[Any], words: list[int | None], ids: Sequence[int] | None) -> Tokens:
        positions = [i for i, span in enumerate(spans) if span is not None and span[0] < span[1]]
        starts: list[int] = []
        rows: list[list[int]] = []
        for index, position in enumerate(positions):
            if self.pool and rows and words[position] == words[positions[index - 1]]:
                rows[-1][1] = spans[position][1]
            else:
                starts.append(index)
                rows.append(list(spans[position]))
        if isinstance(record, str):
            # Byte-level and SentencePiece tokens include the space before a word, which is not part of the word.
            for row in rows:
                text = record[row[0] : row[1]]
                if text.strip():
                    row[:] = row[1] - len(text.lstrip()), row[0] + len(text.rstrip())
        return Tokens(len(spans), np.array(positions, np.intp), np.array(starts, np.intp), np.array(rows, np.intp), ids)


def require_offsets(source: Any) -> None:
    """Reject a tokenizer of the releases of ``tokenizers`` that do not report offsets."""
    if type(source).__module__.partition(".")[0] == "tokenizers" and not hasattr(source, "no_truncation"):
        raise MissingLibrary(
            f"this release of tokenizers reports no offsets of tokens: {install_packages_command(['tokenizers<1'])}"
        )


def encode_checked(encode: Callable[[Any], Any], tokenizer: Tokenizer | None, records: Any) -> Any:
    """Call the user's ``encode``, and check its tokens against the tokenizer's."""
    given = encode(records)
    if tokenizer is not None:
        tokenizer.check(records, given)
    return given


def _join_words(words: Sequence[str]) -> tuple[str, list[int]]:
    """Return the sentence, and where each word ends in it. A word that brings its own space gets no other."""
    text, ends = "", []
    for word in words:
        text += word if not text or not word or text[-1].isspace() or word[0].isspace() else f" {word}"
        ends.append(len(text))
    return text, ends


def _words_of(span: tuple[int, int], ends: list[int]) -> tuple[int, int]:
    """Return the range of words that a token covers. The space before a word is part of it."""
    first = min(bisect_right(ends, span[0]), len(ends) - 1)
    return first, max(first, bisect_left(ends, span[1])) + 1


def _copy(backend: Any) -> Any:
    return type(backend).from_str(backend.to_str())
