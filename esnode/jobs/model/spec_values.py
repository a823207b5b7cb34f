"""Parsers for job spec values. Each raises `BadValue` with a phrase that follows the value."""

import re
import shlex
from collections.abc import Callable, Mapping, Sequence

from esnode.base.inputs import quantities
from esnode.base.inputs.errors import BadValue, shortened
from esnode.base.inputs.names import fold_name
from esnode.base.inputs.scalars import scalar_text
from esnode.config.values import parse_boolean, parse_text, parse_url
from esnode.jobs.model.own_port import stored_url

_GROUP_CHARACTERS_MAX = 128
_NAME = re.compile(r"[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?", re.ASCII)
VARIABLE_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*", re.ASCII)
SIGNALS = ("TERM", "INT", "HUP", "QUIT", "USR1", "USR2", "KILL")
RESERVED_PREFIX = "ESNODE_"
RESERVED = ("CUDA_VISIBLE_DEVICES", "NVIDIA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES")
"""Set by the agent from the job's GPU allocation."""
WORDS_MAX = 1000
WORD_CHARACTERS_MAX = 32_000
PREDECESSORS_MAX = 1000


def parse_name(value: object) -> str:
    """Parse a job name; names need not be unique."""
    if not isinstance(value, str) or not _NAME.fullmatch(fold_name(value)):
        raise BadValue(
            "is not a name: 1 to 63 of a-z, 0-9, '.', '_' and '-', a letter or digit at both ends"
        )
    return fold_name(value)


def parse_group(value: object) -> str:
    """Parse the name of a Unix group. A directory service's names can contain spaces."""
    name = scalar_text(value)
    if not name or not name.isprintable() or len(name) > _GROUP_CHARACTERS_MAX:
        raise BadValue("is not the name of a group; `id -Gn` lists yours")
    return name


def parse_below(value: object) -> str:
    """Parse a relative path without `..`."""
    if not isinstance(value, str) or not value or not value.isprintable():
        raise BadValue("is not a path")
    if value.startswith("/") or ".." in value.split("/"):
        raise BadValue("has to stay below workdir: without / at its start, and without ..")
    return "/".join(part for part in value.split("/") if part not in ("", ".")) or "."


def parse_checkpoint_path(value: object) -> str:
    """Parse an absolute path, or a path below the working directory."""
    if not isinstance(value, str):
        raise BadValue("is not a path")
    if ".." in value.split("/"):
        raise BadValue("contains `..`; give a path below workdir, or an absolute path")
    if not value.startswith("/"):
        return parse_below(value)
    below_root = parse_below(f".{value}")
    if below_root == ".":
        raise BadValue("is the root directory; give the job a directory of its own")
    return f"/{below_root}"


SIZE_BYTES_MAX = 2**60


def parse_size_bytes(value: object) -> int:
    """A number of bytes, with its unit: ``40GiB``, ``500MB``; a bare number is bytes."""
    size = quantities.parse_bytes(value)
    if size > SIZE_BYTES_MAX:
        raise BadValue("is more than any machine has")
    return size


def parse_word(value: object) -> str:
    """A command argument or an environment value, exactly as written."""
    word = scalar_text(value)
    if word is None:
        raise BadValue(f"contains {shortened(repr(value))}, which is not text; put it in quotes")
    if "\0" in word:
        raise BadValue("contains a NUL character")
    if not _is_of_bytes(word):
        raise BadValue(f"contains {shortened(word)!r}, which is not valid Unicode")
    if len(word) > WORD_CHARACTERS_MAX:
        raise BadValue(
            f"contains a string of {len(word)} characters; at most {WORD_CHARACTERS_MAX} "
            "are allowed"
        )
    return word


def _is_of_bytes(text: str) -> bool:
    """Return whether the text can be encoded for exec, allowing surrogate escapes."""
    try:
        text.encode(errors="surrogateescape")
    except UnicodeEncodeError:
        return False
    return True


def parse_path(value: object) -> str:
    """Parse a printable path."""
    text = parse_text(value)
    if not text.isprintable():
        raise BadValue(f"contains non-printable characters: {shortened(text)!r}")
    return text


def parse_site(value: object) -> str:
    """An http or https URL without blanks and control characters. Its port may be the job's."""
    url = parse_url(stored_url(value) if isinstance(value, str) else value)
    if not url.isprintable() or " " in url:
        raise BadValue(f"contains characters not allowed in a URL: {shortened(url)!r}")
    return url


def parse_command(value: object) -> tuple[str, ...]:
    """Parse an argument list; no shell splitting is done."""
    if isinstance(value, str):
        raise BadValue(
            'is a string; write a list: [python, train.py], or [bash, -c, "..."] for a shell'
        )
    if not isinstance(value, Sequence) or isinstance(value, bytes) or not value:
        raise BadValue("is not a list of a program and its arguments")
    if len(value) > WORDS_MAX:
        raise BadValue(f"has {len(value)} words; at most {WORDS_MAX}")
    words = tuple(map(parse_word, value))
    if not words[0]:
        raise BadValue("begins with an empty string; a program is needed")
    return words


def parse_arguments(value: object) -> str:
    """Parse arguments, as a list or quoted as in a shell; return them quoted."""
    if isinstance(value, str):
        try:
            value = shlex.split(value)
        except ValueError as error:
            raise BadValue(f"cannot be split into arguments: {str(error).lower()}") from None
    if not isinstance(value, list) or not 0 < len(value) <= WORDS_MAX:
        raise BadValue(f"is not a text or a list with 1 to {WORDS_MAX} arguments")
    return shlex.join(map(parse_word, value))


def parse_texts(value: object) -> tuple[str, ...]:
    """Parse a string or a list of strings."""
    items = value if isinstance(value, Sequence) and not isinstance(value, str) else [value]
    words = tuple(map(parse_word, items))
    if not all(word.strip() for word in words):
        raise BadValue("contains an empty string")
    if not all(word.isprintable() for word in words):
        raise BadValue("contains non-printable characters")
    return words


def parse_jobs(value: object) -> tuple[str, ...]:
    """Parse names, patterns or IDs of jobs, as a list or separated by commas."""
    texts = [text.strip().lower() for item in parse_texts(value) for text in item.split(",")]
    if not all(texts):
        raise BadValue("contains an empty name")
    if len(texts) > PREDECESSORS_MAX:
        raise BadValue(f"names {len(texts):,} jobs; at most {PREDECESSORS_MAX:,} are allowed")
    return tuple(dict.fromkeys(texts))


def parse_environment(value: object) -> tuple[tuple[str, str], ...]:
    """Parse environment variables, rejecting those that the agent sets."""
    if not isinstance(value, Mapping):
        raise BadValue("is not a mapping of names to strings")
    pairs = []
    for name, text in value.items():
        if not isinstance(name, str) or not VARIABLE_NAME.fullmatch(name):
            raise BadValue(f"contains an invalid variable name: {shortened(repr(name))}")
        if name.startswith(RESERVED_PREFIX) or name in RESERVED:
            raise BadValue(f"sets {name}, which the agent sets")
        pairs.append((name, "" if text is None else parse_word(text)))
    return tuple(sorted(pairs))


def parse_signal(value: object) -> str:
    """The name of a signal, with or without SIG."""
    word = value.upper().removeprefix("SIG") if isinstance(value, str) else ""
    if word not in SIGNALS:
        raise BadValue(f"is not one of {', '.join(SIGNALS)}")
    return word


def whole_between(lowest: int, highest: int) -> Callable[[object], int]:
    """A parser of whole numbers in a range."""

    def parse(value: object) -> int:
        number = value if type(value) is int else quantities.parse_count(value)
        if not lowest <= number <= highest:
            raise BadValue(f"is outside {lowest} to {highest}")
        return number

    return parse


def truth(value: object) -> bool:
    """A boolean, spelled as in the configuration."""
    return parse_boolean(value)


def watts(value: object) -> int:
    """Whole watts for one GPU: ``350``, ``350W``, ``0.35kW``."""
    amount = quantities.parse_watts(value)
    if amount != int(amount) or not 1 <= amount <= 100_000:
        raise BadValue("must be a whole number of watts from 1 to 100,000, e.g. 350W")
    return int(amount)


def not_none(parse: Callable[[object], object]) -> Callable[[object], object]:
    """Wrap a parser to reject an empty YAML value."""

    def check(value: object) -> object:
        if value is None:
            raise BadValue("has no value; set one, or remove the key if it is optional")
        return parse(value)

    return check
