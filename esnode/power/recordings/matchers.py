"""Parses and writes PromQL label matchers."""

import json
import re
from collections.abc import Iterable
from typing import NamedTuple

# One matcher: a label, an operator, and a value in double quotes, single quotes, backticks or no
# quotes, up to the next comma.
_MATCHER = re.compile(
    r"""\s*([A-Za-z_]\w*)\s*(=~|!~|!=|=)\s*
    (?:"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|`([^`]*)`|([^\s,"'`{}=~]+))\s*(?:,|$)""",
    re.ASCII | re.VERBOSE,
)


class Matcher(NamedTuple):
    """A condition on one label."""

    label: str
    operator: str
    value: str

    def __str__(self) -> str:
        return f"{self.label}{self.operator}{json.dumps(self.value, ensure_ascii=False)}"


def parse_matchers(text: str) -> list[Matcher] | None:
    """Parse ``a="b", c=~"d"``, with or without braces and quotes; None if it is something else."""
    text = text.strip()
    if text.startswith("{") and text.endswith("}"):
        text = text[1:-1].strip()
    matchers = []
    position = 0
    while position < len(text):
        if (found := _MATCHER.match(text, position)) is None:
            return None
        label, operator, double_quoted, single_quoted, raw, bare = found.groups()
        if quoted := double_quoted or single_quoted:
            value = re.sub(r"""\\(["'\\])""", r"\1", quoted)
        else:
            value = raw or bare or ""
        matchers.append(Matcher(label, operator, value))
        position = found.end()
    return matchers


def any_of(label: str, values: Iterable[str]) -> Matcher:
    """Return a matcher for exactly these values."""
    escaped = (re.sub(r"([\\.+*?()|\[\]{}^$])", r"\\\1", value) for value in sorted(values))
    return Matcher(label, "=~", "|".join(escaped))


def selector(matchers: Iterable[Matcher]) -> str:
    """Return the series selector."""
    return "{" + ",".join(map(str, matchers)) + "}"
