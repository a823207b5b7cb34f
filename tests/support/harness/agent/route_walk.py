"""Sends one request to every route of the table, and prints each status as JSON.

Run it as the user under test:
`python -m tests.support.harness.agent.route_walk WAY TARGET JOB [...]`.

| Way | Target | Further arguments |
|---|---|---|
| `socket` | The control socket | |
| `tcp` | The agent's URL | Optionally, the token |
| `read` | The control socket | The ID of the node to read |
| `forward` | The control socket | This node's ID, the other's, and optionally a folder of keys |
"""

import json
import re
import secrets
import sys
from pathlib import Path

import httpx
import msgspec

from cluster.identity.credentials import load_operator
from esnode.base.clock import unix_seconds
from esnode.jobs.cluster.queries.forwarding_wire import JobRequest, seal
from esnode.model.routes.table import ROUTES

BODIES = {
    "POST /v1/jobs/{job}/stop": {"purpose": "cancel"},
    "POST /v1/jobs/{job}/move": {"dry_run": True},
    "POST /v1/control/gpus/release": {"seconds": -1},
    "POST /v1/control/rules/pause": {"feature": "none"},
}
"""Request bodies that are enough to reach the check of a job's owner, but change nothing."""
QUERIES = {"GET /v1/history": "?metric=up", "GET /v1/demand": "?metric=up"}


def _request(way, name, job, arguments):
    method, template = name.split()
    path = re.sub("{.*?}", "00000000", template.replace("{job}", job)) + QUERIES.get(name, "")
    body = BODIES.get(name, {}) if method == "POST" else None
    if way == "read":
        return {
            "method": "GET",
            "url": f"/v1/control/nodes/{arguments[0]}",
            "params": {"path": path},
        }
    if way == "forward":
        via, to, *folder = arguments
        request = JobRequest(
            via=via,
            to=to,
            path=path,
            body=None if body is None else json.dumps(body),
            at_unix_seconds=unix_seconds(),
            nonce=secrets.token_hex(16),
        )
        envelope = seal(request, load_operator(Path(folder[0])).operator_keys if folder else None)
        body = msgspec.to_builtins(envelope)
        return {"method": "POST", "url": "/v1/control/jobs/forward", "json": body}
    headers = {"Authorization": f"Bearer {arguments[0]}"} if arguments else {}
    return {"method": method, "url": path, "json": body, "headers": headers}


def main(way, target, job, *arguments):
    transport = httpx.HTTPTransport(uds=None if way == "tcp" else target)
    base_url = target if way == "tcp" else "http://localhost"
    statuses = {}
    with httpx.Client(transport=transport, base_url=base_url, timeout=100) as client:
        for name in ROUTES:
            if way == "read" and not name.startswith("GET"):
                continue
            try:
                # A stream, because `/events` never ends.
                with client.stream(**_request(way, name, job, arguments)) as response:
                    statuses[name] = response.status_code
            except httpx.ConnectError:  # the kernel refuses a user who may not open the socket
                statuses[name] = None
    print(json.dumps(statuses))


if __name__ == "__main__":
    main(*sys.argv[1:])
