"""Redaction of secrets in URLs, and in a run's parameters, tags, command line and output: by name, form or value."""

from __future__ import annotations

import logging
import re
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

logger = logging.getLogger(__name__)

REDACTED: Final = "REDACTED"

_WORD_BOUNDARY: Final = re.compile(r"[\W_]+|(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")
_SUFFIX: Final = r"(?:_?\d+|_value|_str|_string)?$"
_SECRET_NAME: Final = re.compile(
    r"(?:passwords?|passwd|passphrase|secrets?|credentials?|authorization"
    r"|(?:db|database|user|smtp|sql|pg|postgres|redis|mongo|ftp|ssh|ldap|mail|proxy|https?|admin|root|login|auth|basic"
    r"|registry|docker|git|mlflow|keystore)_(?:pass|pwd?)"
    r"|(?:api|access|secret|private|account|auth|app|license|signing|encryption|subscription|master|admin)_?keys?"
    r"|(?:wandb|openai|hf|anthropic|gemini|cohere|comet|neptune|kaggle|aws|azure|ssh)_?keys?"
    r"|(?:hf|hub|api|access|auth)_(?:token|key)_(?:read|write|ro|rw|prod|dev|test)"
    r"|(?:api|access|auth)_tokens|storage_options_key)" + _SUFFIX
)
_SHORT_PASSWORD_NAME: Final = re.compile(r"(?:^pass|(?:^|_)pwd?)" + _SUFFIX)
_NO_PASSWORD: Final = re.compile(r"/.*|[A-Za-z]:\\.*|[\d.]{1,3}")
"""Under such a name, a working directory or the number of a pass."""
_TOKEN_NAME: Final = re.compile(r"(?:^|_|hf|hub|api|auth|access|session|refresh)token" + _SUFFIX)
_VOCABULARY_NAME: Final = re.compile(
    r"(?:^|_)(?:[bes]o[sdi]|[es]ot|pad|padding|unk|unknown|oov|sep|separator|delimiter|cls|class|mask|blank|start|end|stop"
    r"|special|prefix|middle|suffix|image|video|audio|lang|placeholder|initializer|sentinel|first|last|next|per|max|min"
    r"|num|n)_token" + _SUFFIX
)
# These usually name a word of a prompt, but a service could use them too, so only a short value is kept.
_WORD_NAME: Final = re.compile(
    r"(?:^|_)(?:pool|pooling|pooler|readout|summary|instance|unique|rare|trigger|concept|modifier|subject|style|true|false"
    r"|yes|no|pos|neg|positive|negative|label|answer|question|query|doc|document|passage|prompt|think|thinking|reasoning"
    r"|pause|step|begin|[bes]o[acmpv]|img|vision|patch|speaker|silence|language|src|tgt|entity|word|space|newline"
    r"|empty|null|ignore|fill|filler)_token" + _SUFFIX
)
WORD_CHARACTERS_MAX: Final = 16
_COUNT_NAME: Final = re.compile(
    r"(?:^|_)(?:n|nb|num|number_of|max|min|total)_(?:[a-z]+_)?(?:secrets|passwords|credentials|keys|tokens)$"
)
_WEIGHT_NAME: Final = re.compile(
    r"(?:^|_)(?:lambda|lam|alpha|beta|gamma|sigma|w|weight|coeff?|scale|loss|lr|p|prob|n|num|dim|len)_secrets?$"
)
_WEIGHT: Final = re.compile(r"-?(?:\d{0,3}|\d*\.\d*)(?:[eE][+-]?\d+)?")
_SPECIAL_TOKEN: Final = re.compile(r"<[^<>]{0,30}>|\[[A-Za-z_]{1,20}\]|\s*")
_SECRET_SECTION: Final = re.compile(r"(?:^|[._])(?:secrets|credentials|passwords|api_?keys)\.", re.IGNORECASE)

# A quotation mark ends a URL, as in JSON, where the next value may be an address. A port is no password, and neither
# is the tag of an image before its digest.
_URL_PASSWORD: Final = re.compile(
    r"""(://[^\s:/"]*:)(?!\d{1,5}(?:\?[\w.-]+=|'[,>]))[^\s/"]+(?=@(?!sha\d+:[0-9a-f]{32}))"""
)
# Git hosts take a token in place of the user. Other schemes have no secret there, as in ``abfs://container@account``.
_URL_TOKEN: Final = re.compile(r'(https?://)[^\s:/?#@"]+(?=(?::(?:x-oauth-basic)?)?@)', re.IGNORECASE)
# JDBC's parameters follow the host after a semicolon, and OAuth's may be in the fragment. A URL without any matches
# too, which keeps the search linear.
_URL_QUERY: Final = re.compile(r'(://(?:[^\s?#"/;]*+(?=;)|[^\s?#"]*+))((?:[?#;](?:[^\s"\\]|\\++(?!"))*+)?)')
_ESCAPED_AMPERSAND: Final = re.compile(r"(&amp;|(?<!\\)\\++u0026)")
_ISSUED_KEY: Final = re.compile(
    r"\b(?:(?:hf_|gh[pousr]_|sk-)[A-Za-z0-9]{30,}|(?:github_pat_|glpat-|sk-proj-|sk-ant-|AIzaSy)[\w-]{20,})"
    r"|(?<=\bBearer )[\w.~+/-]{20,}=*"
    r"|(?:(?<=[?&=]sig=)|(?<=[?&]Signature=)|(?<=-Amz-Signature=)|(?<=-Goog-Signature=))[\w%+/=~-]+"
)
_ASSIGNED_NAME: Final = re.compile(r"""(?<![\w.-])(?:([\w.-]++)(?:=|['"]: ?)|(--[\w.-]++) (?!-))""")
_ASSIGNED_VALUE: Final = re.compile(r"""(['"])((?:(?!\1).)*)|[^\s&;,(){}'"]*""")
_CURSOR_PARAMETER: Final = re.compile(
    r"(?<=[?&])(?:(?:next[_-]?)?page|pagination|continuation)[_-]?token=", re.IGNORECASE
)
"""In a URL, the position in a listing. Elsewhere, a page token may give access to a web page."""
_PRINTED_NAME: Final = re.compile(r"""(?<![\w.-])([\w.-]++)['"]?(?: *: +| += +| {2,}| *[│|] *)(?:(?:Basic|Bearer) )?""")
_MAY_HAVE_SECRET: Final = re.compile(
    r"token|key|secret|pass|pw|credential|authoriz|bearer|://|hf_|gh._|sk-|pat[_-]|aizasy|sig=|signature="
)
KNOWN_SECRET_CHARACTERS_MIN: Final = 8
_LITERALS: Final = frozenset({"none", "null", "true", "false"})


def is_secret(name: str, value: object) -> bool:
    """Return True if a scalar is a secret, given the name of its parameter or flag."""
    if not _MAY_HAVE_SECRET.search(name.casefold()):  # every pattern below needs one of its words
        return False
    if value is None or isinstance(value, bool) or value == "" or str(value).lower() in _LITERALS:
        return False
    words = _WORD_BOUNDARY.sub("_", name).strip("_").lower()
    if _SECRET_NAME.search(words):
        is_count = _COUNT_NAME.search(words) and str(value).isdecimal()
        return not (is_count or (_WEIGHT_NAME.search(words) and _WEIGHT.fullmatch(str(value))))
    if not isinstance(value, str):
        return False  # a numeric token is an index into a vocabulary
    if _SECRET_SECTION.search(name) or (_SHORT_PASSWORD_NAME.search(words) and not _NO_PASSWORD.fullmatch(value)):
        return True
    if len(value) <= WORD_CHARACTERS_MAX and _WORD_NAME.search(words):
        return False
    return bool(_TOKEN_NAME.search(words) and not _VOCABULARY_NAME.search(words)) and not _SPECIAL_TOKEN.fullmatch(
        value
    )


def redact(name: str, value: Any) -> Any:
    """Return a named JSON value with the secrets in it masked."""
    if isinstance(value, dict):
        return {key: redact(f"{name}.{key}", inner) for key, inner in value.items()}
    if isinstance(value, list):
        items = [redact(name, item) for item in value]
        return redact_arguments(items) if all(isinstance(item, str) for item in items) else items
    if is_secret(name, value):
        return REDACTED
    return _redact_text(value) if isinstance(value, str) else value


def redact_urls(text: str) -> str:
    """Mask the passwords, signatures and tokens of the URLs in a text. A path such as ``token=the/`` holds none."""
    if "://" not in text:
        return text
    for credentials in (_URL_TOKEN, _URL_PASSWORD):
        text = credentials.sub(rf"\1{REDACTED}", text)
    return _URL_QUERY.sub(lambda url: url[1] + _redact_query(url[2]), text)


def _redact_query(query: str) -> str:
    """Mask a URL's parameters, whose separators may be escaped for HTML or JSON."""
    parts = _ESCAPED_AMPERSAND.split(query)
    parts[::2] = [_redact_text(f"&{part}")[1:] for part in parts[::2]]
    return "".join(parts)


def redact_nested_urls(value: Any) -> Any:
    """Apply `redact_urls` to each text in a JSON value. A value without secrets is returned itself."""
    if isinstance(value, dict):
        masked = {redact_nested_urls(key): redact_nested_urls(inner) for key, inner in value.items()}
        return value if all(key in masked and masked[key] is inner for key, inner in value.items()) else masked
    if isinstance(value, list):
        items = [redact_nested_urls(item) for item in value]
        return value if all(new is old for new, old in zip(items, value, strict=True)) else items
    return text if isinstance(value, str) and (text := redact_urls(value)) != value else value


def without_url_secrets(values: Mapping[str, Any], keep: Container[str] = ()) -> dict[str, Any]:
    """Mask the secrets of URLs in properties or tags, with a warning, except under the names in ``keep``."""
    masked = {name: value if name in keep else redact_nested_urls(value) for name, value in values.items()}
    if names := [name for name, value in values.items() if masked[name] is not value]:
        logger.warning("a URL's password, token or signature is never stored, and is masked in: %s", ", ".join(names))
    return masked


def find_secrets(name: str, value: object) -> Iterator[str]:
    """Yield the secrets in nested options, also those in a connection string such as ``AccountKey=X;...``."""
    if isinstance(value, Mapping):
        for key, inner in value.items():
            yield from find_secrets(f"{name}.{key}", inner)
    elif isinstance(value, str):
        for key, text in [(name, value), *(part.partition("=")[::2] for part in value.split(";"))]:
            if is_secret(key, text):
                yield text


def redact_arguments(arguments: Sequence[str]) -> list[str]:
    """Mask the values of flags such as ``--hf-token X`` and ``db.password=X``."""
    masked = []
    for previous, argument in zip(["", *arguments], arguments, strict=False):
        flag, _, value = argument.partition("=")
        if previous.startswith("-") and "=" not in previous and is_secret(previous, argument):
            masked.append(REDACTED)
        else:
            masked.append(_redact_text(f"{flag}={REDACTED}" if is_secret(flag, value) else argument))
    return masked


class TextMask:
    """Masks printed text: what `redact` does, ``name: value`` as in YAML, and known secrets wherever they appear."""

    def __init__(self, environment: Mapping[str, str], secrets: Iterable[str] = ()) -> None:
        self._known: list[str] = []
        self._environment, self._variable_count = environment, 0
        self._add(secrets)
        self._read_environment()

    def _read_environment(self) -> None:
        names = list(self._environment)
        self._variable_count = len(names)
        variables = ((name, self._environment.get(name, "")) for name in names)
        # Variables such as GOOGLE_APPLICATION_CREDENTIALS hold a path.
        self._add(value for name, value in variables if is_secret(name, value) and value[0] != "/")

    def _add(self, secrets: Iterable[str]) -> None:
        """Mask these values from now on. A short one would match ordinary words."""
        lines = {line.strip() for secret in secrets for line in secret.splitlines()}
        long = (line for line in lines if len(line) >= KNOWN_SECRET_CHARACTERS_MIN)
        self._known = sorted({*self._known, *long}, key=len, reverse=True)

    def __call__(self, text: str) -> str:
        """Return text with its secrets masked."""
        if len(self._environment) != self._variable_count:  # as after `load_dotenv`
            self._read_environment()
        for secret in self._known:
            text = text.replace(secret, REDACTED)
        if not _MAY_HAVE_SECRET.search(text.lower()):
            return text
        return _redact_assignments(_redact_text(text), _PRINTED_NAME)


def _redact_text(text: str) -> str:
    """Mask passwords and signatures in URLs, well-known keys, and ``name=value`` as in a query, JSON or a ``repr``."""
    if not _MAY_HAVE_SECRET.search(text.casefold()):
        return text
    for credentials in (_URL_TOKEN, _URL_PASSWORD):
        text = credentials.sub(rf"\1{REDACTED}", text)
    return _redact_assignments(_ISSUED_KEY.sub(REDACTED, text), _ASSIGNED_NAME)


def _redact_assignments(text: str, names: re.Pattern[str]) -> str:
    parts, copied = [], 0
    for assignment in names.finditer(text):
        name = assignment[1] or assignment[2]
        if _CURSOR_PARAMETER.match(text, assignment.start()):
            continue
        # The first test asks whether any value could be a secret under this name.
        if assignment.start() >= copied and is_secret(name, REDACTED * WORD_CHARACTERS_MAX):
            value = _ASSIGNED_VALUE.match(text, assignment.end())
            assert value is not None
            start, end = value.span(2 if value[1] else 0)
            # In a sentence such as "next token: cat", a short value is a word.
            is_word = (
                names is _PRINTED_NAME and name.lower() in {"token", "pass"} and end - start <= WORD_CHARACTERS_MAX
            )
            if is_secret(name, text[start:end]) and not is_word:
                parts += [text[copied:start], REDACTED]
                copied = end
    return "".join([*parts, text[copied:]])
