"""Replaces secrets and identifiers with placeholders such as ``<host-1>``. No I/O.

Equal values get equal placeholders, so one GPU can be followed through all files.
"""

import ipaddress
import re
from collections import defaultdict
from collections.abc import Mapping

IDENTIFYING_KEYS = {
    "hostname": "host", "domain": "host", "node": "host", "serial": "serial", "user": "user",
    "gang": "job", "readers": "host", "outside_nodes": "host", "waiting_for": "host",
}  # fmt: skip
"""The kind of identifier under each key, in any document."""
DROPPED_KEYS = frozenset({"processes", "jobs"})
"""Keys that are left out altogether."""

_PATTERNS = re.compile(
    r"""
    (?P<url>\b[a-z][a-z0-9+]{1,15}://[^\s"]+)
    | (?P<uuid>\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b | (?<=GPU-)[0-9a-f]{8,}\b)
    | (?P<mac>\b[0-9a-f]{2}(:[0-9a-f]{2}){5,}\b)
    | (?P<ip>(?<![\w.])\d{1,3}(\.\d{1,3}){3}(?!\.?\w)
        | (?<![\w:])([0-9a-f]{0,4}:){2,7}[0-9a-f]{1,4}\b)
    | (?P<process>(?<=name=)[^,\n]+ | (?<=\bcomm:\ )\S+ | (?<=\bprocess\ ).{1,80}(?=\ pid\b))
    | (?P<serial>(?<=serial\ number:\ )\S+)
    | (?P<user>(?<=/home/)[^/\s]+)
    """,
    re.IGNORECASE | re.VERBOSE,
)
"""Identifiers that are recognized by their form. The name of a group is the placeholder's kind."""


class Redactor:
    """Redacts documents. Register all known values before redacting the first one."""

    def __init__(self) -> None:
        self._kinds: dict[str, str] = {}
        """The kind of each value to hide."""
        self._numbers: defaultdict[str, dict[str, int]] = defaultdict(dict)
        """By kind: the number in each value's placeholder."""

    def hide(self, kind: str, value: str) -> None:
        """Hide a value wherever it stands as a word. A ``secret`` is also hidden inside words."""
        # Hiding an empty or all-zero value would replace ordinary numbers.
        if value.strip("0 "):
            self._kinds.setdefault(value, kind)

    def learn(self, document: object, kind: str | None = None) -> None:
        """Hide the texts, and lists of texts, under all `IDENTIFYING_KEYS` of a document."""
        if kind and isinstance(document, str):
            self.hide(kind, document)
        elif isinstance(document, Mapping):
            for key, value in document.items():
                if key not in DROPPED_KEYS:
                    self.learn(value, IDENTIFYING_KEYS.get(key))
        elif isinstance(document, list | tuple):
            for item in document:
                self.learn(item, kind)

    def redact(self, document: object) -> object:
        """Return a redacted copy of a text or JSON document."""
        if isinstance(document, Mapping):
            return {
                _PATTERNS.sub(self._replace, str(key)): self.redact(value)
                for key, value in document.items()
                if key not in DROPPED_KEYS
            }
        if isinstance(document, list | tuple):
            return [self.redact(item) for item in document]
        return self._redact_text(document) if isinstance(document, str) else document

    def _redact_text(self, text: str) -> str:
        # Longest first, so that a value does not hide only a part of a longer one.
        values = sorted((value for value in self._kinds if value in text), key=len, reverse=True)
        if values:
            pattern = "|".join(map(self._pattern_of, values))
            text = re.sub(pattern, self._replace_known, text)
        return _PATTERNS.sub(self._replace, text)

    def _pattern_of(self, value: str) -> str:
        if self._kinds[value] == "secret":
            return re.escape(value)
        return rf"(?<!\w){re.escape(value)}(?!\w)"

    def _replace_known(self, match: re.Match[str]) -> str:
        return self._placeholder(self._kinds[match[0]], match[0])

    def _replace(self, match: re.Match[str]) -> str:
        kind = str(match.lastgroup)
        value = match[0]
        if kind == "ip":
            try:
                ipaddress.ip_address(value)
            except ValueError:  # a PCI address, a time or a version
                return value
        return self._placeholder(kind, value)

    def _placeholder(self, kind: str, value: str) -> str:
        numbers = self._numbers[kind]
        return f"<{kind}-{numbers.setdefault(value, len(numbers) + 1)}>"
