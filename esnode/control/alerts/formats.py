"""The message formats of chat services, and how to recognize a service. No I/O.

A service is recognized by its URL's path, because hosts change and sites use relays. A URL's
fragment, which is never sent, overrides that.
"""

import html
import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import urlsplit

_LINE_CHARACTERS_MAX = 900
"""One line must fit into the smallest message, even with every character escaped."""
_TEAMS_BYTES_MAX = 27_000
_JSON = {"Content-Type": "application/json"}


class Entry(NamedTuple):
    """One alert of a message."""

    line: str
    document: Mapping[str, object]
    """In Alertmanager's format."""
    status: str
    is_urgent: bool


class Message(NamedTuple):
    """One request."""

    body: bytes
    headers: Mapping[str, str]
    size: int
    """In the unit of its format's `size_max`."""


class Format(NamedTuple):
    """What one kind of receiver accepts."""

    name: str
    render: Callable[[Sequence[Entry]], Message]
    size_max: int | None = None
    path_pattern: str | None = None

    def count_fitting(self, entries: Sequence[Entry]) -> int:
        """Return how many of the first entries fit into one message; at least one."""
        if self.size_max is None:
            return len(entries)
        count = 1
        while count < len(entries) and self.render(entries[: count + 1]).size <= self.size_max:
            count += 1
        return count


def _json_message(document: object, text: str | None = None) -> Message:
    """The size is that of `text` in UTF-16 units, as chat services count; else that of the body."""
    body = json.dumps(document).encode()
    size = len(body) if text is None else len(text.encode("utf-16-le", "replace")) // 2
    return Message(body, _JSON, size)


def _shortened(line: str) -> str:
    return line if len(line) <= _LINE_CHARACTERS_MAX else f"{line[: _LINE_CHARACTERS_MAX - 3]}..."


def _short_lines(entries: Sequence[Entry]) -> list[str]:
    return [_shortened(entry.line) for entry in entries]


def _escaped(line: str) -> str:
    """Slack and its imitators read <...> as a link or a mention."""
    return html.escape(line, quote=False)


def _webhook_document(entries: Sequence[Entry], lines: Iterable[str]) -> dict[str, object]:
    return {
        "schema": "esnode.alerts/1",
        "text": "\n".join(lines),
        "alerts": [{"status": entry.status, **entry.document} for entry in entries],
    }


def _alertmanager(entries: Sequence[Entry]) -> Message:
    return _json_message([entry.document for entry in entries])


def _webhook(entries: Sequence[Entry]) -> Message:
    return _json_message(_webhook_document(entries, (_escaped(entry.line) for entry in entries)))


def _slack(entries: Sequence[Entry]) -> Message:
    document = _webhook_document(entries, (_shortened(_escaped(entry.line)) for entry in entries))
    return _json_message(document, str(document["text"]))


def _discord_slack(entries: Sequence[Entry]) -> Message:
    # Slack's format has no `allowed_mentions`. A space keeps @everyone from being a mention.
    lines = (re.sub(r"@(?=everyone|here)", "@ ", _escaped(entry.line)) for entry in entries)
    document = _webhook_document(entries, map(_shortened, lines))
    return _json_message(document, str(document["text"]))


def _discord(entries: Sequence[Entry]) -> Message:
    text = re.sub(r"[\\*_~`|<>\[\]#]", r"\\\g<0>", "\n".join(_short_lines(entries)))
    return _json_message({"content": text, "allowed_mentions": {"parse": []}}, text)


def _teams(entries: Sequence[Entry]) -> Message:
    # Unlike a TextBlock, a TextRun is not read as Markdown.
    blocks = [
        {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": line}]}
        for line in _short_lines(entries)
    ]
    card = {"type": "AdaptiveCard", "version": "1.2", "body": blocks, "msteams": {"width": "Full"}}
    attachment = {
        "contentType": "application/vnd.microsoft.card.adaptive",
        "contentUrl": None,  # some workflows refuse a card without this key
        "content": card,
    }
    document = {"type": "message", "attachments": [attachment]}
    # A site's own workflow has the same kind of URL, and may read the ordinary keys.
    ordinary = _webhook_document(entries, map(_escaped, _short_lines(entries)))
    message = _json_message(ordinary | document)
    is_one_too_large = len(entries) == 1 and message.size > _TEAMS_BYTES_MAX
    return _json_message(document) if is_one_too_large else message


def _google_chat(entries: Sequence[Entry]) -> Message:
    # Google Chat has no escapes. A space keeps <users/all> from being a mention.
    text = re.sub(r"<(?=\S)", "< ", "\n".join(_short_lines(entries)))
    return _json_message({"text": text}, text)


def _ntfy(entries: Sequence[Entry]) -> Message:
    body = "\n".join(_short_lines(entries)).encode(errors="replace")
    statuses = [entry.status for entry in entries]
    counts = ", ".join(f"{statuses.count(status)} {status}" for status in sorted(set(statuses)))
    headers = {
        "Content-Type": "text/plain; charset=utf-8",
        "Title": f"esnode: {counts}",
        "Priority": "high" if any(entry.is_urgent for entry in entries) else "default",
    }
    return Message(body, headers, len(body))


ALERTMANAGER = Format("alertmanager", _alertmanager)
WEBHOOK = Format("webhook", _webhook)
NTFY = Format("ntfy", _ntfy, 4000)  # from 4,096 bytes, ntfy makes an attachment or refuses
_DISCORD_PATH = r"/api(/v\d+)?/webhooks/\d+/[^/]+"
_WEBHOOK_FORMATS = (
    WEBHOOK,
    NTFY,
    Format("slack", _slack, 4000, r"/services/T\w+/B\w+/\w+$"),
    Format("discord-slack", _discord_slack, 2000, rf"{_DISCORD_PATH}/slack$"),
    Format("discord", _discord, 2000, rf"{_DISCORD_PATH}$"),
    Format("teams", _teams, _TEAMS_BYTES_MAX, r"/workflows/.+/triggers/|/webhookb2/"),
    Format("google-chat", _google_chat, 4000, r"/v1/spaces/[^/]+/messages$"),
)


def format_of(url: str) -> Format | None:
    """Return the format that a webhook's URL implies; None if it implies none."""
    parts = urlsplit(url)
    for candidate in _WEBHOOK_FORMATS:
        if parts.fragment.lower() == candidate.name:
            return candidate
    for candidate in _WEBHOOK_FORMATS:
        if candidate.path_pattern and re.search(candidate.path_pattern, parts.path.rstrip("/")):
            return candidate
    # An ntfy URL's path is only the topic.
    return NTFY if "ntfy" in (parts.hostname or "") else None


def is_ntfy_answer(text: str) -> bool:
    """Whether this is how ntfy accepts or refuses a message."""
    accepts = re.match(r'\{"id":"\w+",.*"event":"message","topic":', text)
    return bool(accepts or re.match(r'\{"code":\d{5},"http":\d{3},"error":', text))
