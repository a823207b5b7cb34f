"""Checks an agent's responses against `docs/openapi.json`, which is generated from their types."""

import json

import httpx
from jsonschema import Draft202012Validator

from tests.support.harness.agent.agents import REPOSITORY

DESCRIPTION = json.loads((REPOSITORY / "docs/openapi.json").read_text())
# A client must accept a newer agent's keys, but this release's agents may send only declared ones.
for _schema in DESCRIPTION["components"]["schemas"].values():
    if "properties" in _schema:
        _schema["additionalProperties"] = False


def operations(method):
    return {path: item[method] for path, item in DESCRIPTION["paths"].items() if method in item}


def checked_status(agent, operation, method, url, *, is_socket=True, **request):
    """Send a request, assert that the response is as described, and return its status."""
    transport = httpx.HTTPTransport(uds=str(agent.state_dir / "agent.sock") if is_socket else None)
    with (
        httpx.Client(transport=transport, timeout=90) as client,
        client.stream(method, agent.address + url, **request) as response,
    ):
        error = DESCRIPTION["components"]["responses"]["Error"]
        content = operation["responses"].get(str(response.status_code), error)["content"]
        media = response.headers["Content-Type"].partition(";")[0]
        assert media in content, (url, response.status_code)
        if media == "application/json":
            assert not violations(content[media]["schema"], json.loads(response.read())), url
        return response.status_code


def violations(schema, document):
    validator = Draft202012Validator(schema | {"components": DESCRIPTION["components"]})
    return [f"{e.json_path}: {e.message[:300]}" for e in validator.iter_errors(document)]
