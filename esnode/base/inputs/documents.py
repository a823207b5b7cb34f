"""Strict TOML, JSON and YAML parsing: unique keys, bounded shape, floats with their spelling.

Every function raises `BadDocument` with a one-line message.
"""

import codecs
import json
import re
import tomllib
from collections.abc import Collection, Sequence
from typing import Any

from esnode.base.inputs.errors import BadDocument, paste_hint, shortened
from esnode.base.inputs.limits import DEPTH_MAX, TOO_DEEP, ShapeLimit
from esnode.base.inputs.scalars import WrittenFloat

_ENCODINGS = (
    ((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE), "UTF-32"),  # first: starts like UTF-16's
    ((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE), "UTF-16"),
)
_INTEGER_DIGITS_MAX = 18
# The position that tomllib appends to its messages: ` (at line 3, column 7)`.
_TOML_PLACE = re.compile(r" \(at (?:line (\d+), column \d+|end of document)\)$")
# One part of a dotted TOML key with its dot, bare or quoted: `a.` or `"a b".`.
_KEY_PART = r"""[ \t]*(?:[\w-]+|"(?:[^"\\\n]|\\.)*"|'[^'\n]*')[ \t]*\."""
_DOTTED_KEY = rf"(?m)(?:^|[\[{{,])((?:{_KEY_PART}){{1,{DEPTH_MAX + 1}}})"
# Common mistakes: a pattern for the start of the faulty line, and the advice. The first applies.
_TOML_HINTS = (
    (r"[\w.-]+\s*:", "write KEY = VALUE, not KEY: VALUE"),
    (r"[\w.-]+\s*=\s*(True|False|TRUE|FALSE)\b", "write true or false in lower case"),
    (r"[\w.-]+\s*=\s*[\d.]+,\d", "write numbers without commas, e.g. 4200 or 0.03"),
    (r"[\w.-]+\s*=\s*(?!true|false)[^\s\"'\[{]", 'put text in quotes, e.g. "5s"'),
)


class BadSyntax(BadDocument):
    """A syntax error at a known line."""

    def __init__(self, line: int, reason: str) -> None:
        super().__init__(f"line {line}: {reason}")
        self.line = line
        self.reason = reason


def decode_text(data: bytes | str, *, errors: str = "strict") -> str:
    """Decode UTF-8, or UTF-16/32 with a byte order mark. Drop the mark; normalize line ends."""
    if isinstance(data, bytes):
        encoding = next((name for marks, name in _ENCODINGS if data.startswith(marks)), "UTF-8")
        if encoding == "UTF-8" and b"\0" in data[:2]:
            raise BadDocument("is binary, or UTF-16 without a byte order mark; save it as UTF-8")
        try:
            data = data.decode(encoding, errors)
        except UnicodeDecodeError as error:
            line = error.object.count(b"\n", 0, error.start) + 1
            raise BadDocument(f"is not {encoding} text (line {line}); save it as UTF-8") from None
    line_end = "\r\n" if "\n" in data else "\r"
    return data.lstrip("\ufeff").replace(line_end, "\n")


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a TOML document."""
    # tomllib needs quadratic time and memory for a dotted key, so measure those first.
    limit = ShapeLimit()
    for key in re.finditer(_DOTTED_KEY, text):
        parts = len(re.findall(_KEY_PART, key[1]))
        limit.add(depth=parts, count=parts)
    try:
        document = tomllib.loads(text, parse_float=WrittenFloat)
    except RecursionError:
        raise BadDocument(TOO_DEEP) from None
    except tomllib.TOMLDecodeError as error:
        raise _toml_error(text, str(error)) from None
    except ValueError:
        raise BadDocument("is not valid TOML: a number is too large") from None
    _check_shape(document, ShapeLimit())
    return document


def parse_json(text: str) -> object:
    """Parse a JSON document."""
    try:
        document = json.loads(
            text, parse_int=_json_integer, parse_float=WrittenFloat, object_pairs_hook=unique_keys
        )
    except RecursionError:
        raise BadDocument(TOO_DEEP) from None
    except json.JSONDecodeError as error:
        hint = "; remove it" if "trailing comma" in error.msg else paste_hint(text)
        reason = f"is not JSON: {error.msg} (column {error.colno}){hint}"
        raise BadSyntax(error.lineno, reason) from None
    _check_shape(document, ShapeLimit())
    return document


def parse_yaml(text: str, *, verbatim: Collection[str] = (), aliases: bool = False) -> object:
    """Parse a YAML or JSON document.

    YAML scalars at or below the dotted paths in `verbatim` stay text. With `aliases`, anchors and
    merge keys are expanded, within the limits.
    """
    if text.lstrip().startswith("{"):
        try:  # PyYAML rejects JSON's tab indentation and misreads its surrogate pairs
            return parse_json(text)
        except BadSyntax:
            pass
    from esnode.base.inputs.yaml_loader import load_yaml  # most agents never need PyYAML

    return load_yaml(text, verbatim=verbatim, aliases=aliases)


def unique_keys(pairs: Sequence[tuple[str, object]]) -> dict[str, object]:
    """Build a mapping, refusing duplicate keys."""
    mapping: dict[str, object] = {}
    for key, value in pairs:
        if key in mapping:
            raise BadDocument(f"duplicate key {shortened(key)!r}; keep one")
        mapping[key] = value
    return mapping


def _json_integer(text: str) -> int | float:
    """Keep huge integers out of arithmetic, and the sign of ``-0`` in a command."""
    return WrittenFloat(text) if len(text) > _INTEGER_DIGITS_MAX or text == "-0" else int(text)


def _check_shape(value: object, limit: ShapeLimit, depth: int = 0) -> None:
    limit.add(depth)
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            _check_shape(item, limit, depth + 1)
    elif isinstance(value, int) and value.bit_length() > 4096:  # hexadecimal has no digit limit
        raise BadDocument("has a number that is too large")


def _toml_error(text: str, message: str) -> BadSyntax:
    """Add the line number and the likely fix to tomllib's message."""
    lines = text.rstrip().split("\n")
    place = _TOML_PLACE.search(message)
    number = min(int(place[1]), len(lines)) if place and place[1] else len(lines)
    line = lines[number - 1].strip(" \t")
    reason = shortened(_TOML_PLACE.sub("", message), 120)
    if reason == "Cannot overwrite a value":
        reason = f"duplicate key {shortened(line.partition('=')[0].strip())!r}; keep one"
    else:
        reason += paste_hint(line) or next(
            (f"; {hint}" for form, hint in _TOML_HINTS if re.match(form, line)), ""
        )
    return BadSyntax(number, f"is not valid TOML: {reason}")
