"""A server that answers as the webhooks of chat services do, by their published rules."""

import json
import re
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import jsonschema

PATHS = {
    "slack": "/services/T0A1B2C3D/B0E4F5G6H/hunter2hunter2",
    "discord": "/api/webhooks/123456789012345678/hunter2-hunter2",
    "discord-slack": "/api/v10/webhooks/123456789012345678/hunter2-hunter2/slack",
    "teams": "/powerautomate/automations/direct/workflows/0f3a/triggers/manual/paths/invoke"
    "?api-version=1&sig=hunter2",
    "google-chat": "/v1/spaces/AAAAb1c2d3e/messages?key=AIza&token=hunter2%3D",
}


def _object(required, *, is_closed=False, **properties):
    return {
        "type": "object",
        "required": required.split(),
        "properties": properties,
        "additionalProperties": not is_closed,
    }


def _text(length_max):
    return {"type": "string", "minLength": 1, "maxLength": length_max}


def _array(items):
    return {"type": "array", "minItems": 1, "items": items}


_TEXT_RUN = _object("type text", is_closed=True, type={"const": "TextRun"}, text={"type": "string"})
_CARD = _object(
    "type version body",
    type={"const": "AdaptiveCard"},
    version={"enum": ["1.2", "1.3", "1.4", "1.5"]},
    body=_array(
        _object("type inlines", type={"const": "RichTextBlock"}, inlines=_array(_TEXT_RUN))
    ),
)
_SCHEMAS = {
    "slack": _object("text", text=_text(4000)),
    "discord": _object("content", content=_text(2000)),
    "discord-slack": _object("text", text=_text(2000)),
    "teams": _object(
        "type attachments",
        type={"const": "message"},
        attachments=_array(
            _object(
                "contentType contentUrl content",
                contentType={"const": "application/vnd.microsoft.card.adaptive"},
                content=_CARD,
            )
        ),
    ),
    "google-chat": _object("text", is_closed=True, text=_text(4096)),
}
_TEAMS_BYTES_MAX = 28_000
_ACCEPTED = {"slack": 200, "discord": 204, "discord-slack": 200, "teams": 202, "google-chat": 200}


class ChatServices:
    """Stands in for chat services. Any path that is not theirs is an ordinary webhook."""

    def __init__(self):
        self.address = ""
        self.shown = []
        """The lines that a reader of the channel sees."""
        self.mentions = []
        self.bodies = []
        self.refusals = []
        """The status and headers of the next answers. None accepts a request."""
        self.bytes_max = 1_000_000
        """The largest request body that a proxy in front of the service accepts."""

    def url(self, service):
        return self.address + PATHS.get(service, "/hunter2")

    def answer(self, path, body):
        """Return the status, the headers and the body."""
        self.bodies.append(body)
        if self.refusals and (refusal := self.refusals.pop(0)):
            return *refusal, f"Cannot POST {path}"
        if len(body) > self.bytes_max:
            return 413, {}, "Request Entity Too Large"
        document = json.loads(body)
        service = next((name for name, known in PATHS.items() if known == path), None)
        if service is None:
            self.shown += document["text"].splitlines()
            return 200, {}, ""
        is_valid = jsonschema.Draft202012Validator(_SCHEMAS[service]).is_valid(document)
        if is_valid and (service != "teams" or len(body) <= _TEAMS_BYTES_MAX):
            self._show(service, document)
        elif service != "teams":  # a workflow accepts any body, and fails later
            return 400, {}, '{"message": "Invalid Form Body"}'
        return _ACCEPTED[service], {}, "ok" if service == "slack" else ""

    def _show(self, service, document):
        if service == "teams":
            blocks = document["attachments"][0]["content"]["body"]
            text = "\n".join(run["text"] for block in blocks for run in block["inlines"])
        elif service == "discord":
            text = document["content"]
            if document.get("allowed_mentions") != {"parse": []}:
                self.mentions += re.findall("@everyone", text)
            self.mentions += re.findall(r"(?<!\\)\[[^\]]*\]\(", text)
            text = re.sub(r"\\(\W|_)", r"\1", text)
        else:
            text = document["text"]
            self.mentions += re.findall(r"<\S[^>]*>", text)
            if service == "discord-slack":
                self.mentions += re.findall("@everyone", text)
        self.shown += text.splitlines()


@contextmanager
def chat_services(tls_context=None):
    services = ChatServices()

    class Handler(BaseHTTPRequestHandler):
        def log_message(self, *_):
            pass

        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            status, headers, text = services.answer(self.path, body)
            self.send_response(status)
            for name, value in (headers | {"Content-Length": len(text)}).items():
                self.send_header(name, str(value))
            self.end_headers()
            self.wfile.write(text.encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls_context:
            server.socket = tls_context.wrap_socket(server.socket, server_side=True)
        services.address = f"{'https' if tls_context else 'http'}://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield services
        finally:
            server.shutdown()
