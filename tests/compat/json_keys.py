"""Generate `frozen/VERSION-json.txt`, the key paths of a release's JSON documents.

    python -m tests.compat.json_keys 0.13.0

The documents come from a rack that has a budget, jobs, a migration, a policy, history and faults.
`/status` depends on the host, so it is built from the snapshot in which every field is set.
In a path, `[]` is any element of a list and `*` is any key that is data, such as a node ID.
"""

import json
import re
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import httpx

from tests.compat.interfaces import FROZEN, read_frozen
from tests.compat.racks import ONE, THREE, TWO, UpgradingRack
from tests.compat.release import install
from tests.support.harness.agent.agents import REPOSITORY, run_esnode

FULL_STATUS = """
import json
from esnode.agent.api.status import describe
from tests.support.builders.snapshots import rich_snapshot
print(json.dumps(describe(rich_snapshot(), hostname="n1", unix_seconds=2e9, uptime_seconds=1)))
"""
NOT_DOCUMENTS = (
    "/", "/events", "/healthz", "/metrics", "/readyz", "/tsdb/export", "/v1/control/nodes/{node}",
)  # fmt: skip
"""Routes that are skipped, because they are not JSON or only relay another route."""
FROM_THE_HOST = ("/status", "/v1/status")
TRANSIENT = ("$.cap.settle_seen.",)
"""JSON keys that are present only if a power limit happened to be settling when it was read."""
COMMANDS = (
    "audit verify", "cluster operator list", "cluster show-certificate",
    f"cluster drain {TWO} --dry-run", "config show", "control plan", "job explain counter",
    "policy history", "policy lint profile.yaml", "policy plan profile.yaml", "policy status",
    "power explain", "power gate", "power status", "profiles", "simulated history",
    "simulated show", "why counter", "xid 79", "cluster alerts", "gpus", "jobs", "power capacity",
    "power limit list", "power limit report {limit}", "report", "power site status", "racks",
)  # fmt: skip
"""Read-only commands that build their own document instead of printing a route's."""


def key_paths(value, prefix="$"):
    if isinstance(value, list):
        for element in value:
            yield from key_paths(element, f"{prefix}[]")
    elif isinstance(value, dict):
        for key, child in value.items():
            is_name = re.fullmatch("[a-z_][a-z0-9_]*", key) and not re.search("[0-9a-f]{12}", key)
            path = f"{prefix}.{key if is_name else '*'}"
            yield path
            yield from key_paths(child, path)


class Documents:
    """Reads the documents of a rack by source: `GET /v1/power` or `esnode why`."""

    def __init__(self, rack, tree):
        self._rack, self._tree = rack, tree
        self._job = rack.populate()["counter"]

    @property
    def agents(self):
        return [self._rack.agents[name] for name in self._rack.names]

    def url(self, route):
        """Fill in a route's path parameters and required query."""
        node = self._rack.agents[THREE].get("/v1/cluster").json()["asked"]["id"]
        path = route.format(
            job=self._job, rack="r01", node=node, gpu=0, text=1, limit=self._rack.limit
        )
        query = {
            "/v1/history": "?metric=esnode_gpu_power_limit_watts",
            "/v1/demand": "?metric=esnode_gpu_power_limit_watts",
            "/v1/control/audit": "?about=thermal",
            "/v1/control/jobs/locate": "?job=counter",
            "/v1/cluster/recovery-plan": f"?nodes={node}",
        }
        return path + query.get(path, "")

    @contextmanager
    def capped(self):
        """Make the GPUs demand more than the budget allows."""
        for name in self._rack.names:
            self._rack.load(name, 1.0)
        yield
        for name in self._rack.names:
            self._rack.load(name, 0.0)

    def paths(self, source):
        return {path for document in self._read(source) for path in key_paths(document)}

    def _read(self, source):
        kind, _, what = source.partition(" ")
        if what in FROM_THE_HOST:
            command = [sys.executable, "-c", FULL_STATUS]
            yield json.loads(subprocess.check_output(command, cwd=self._tree))
        elif kind == "GET":
            for name in self._rack.names:
                yield from self._get(name, what)
        else:
            what = what.format(limit=self._rack.limit)
            words = (f"--state-dir={self._rack.state_dir(ONE)}", *what.split(), "--json")
            done = run_esnode(self._rack.folder, *words, **self._rack.environments[ONE])
            yield json.loads(done.stdout or "null")

    def _get(self, name, route):
        agent, url = self._rack.agents[name], self.url(route)
        for socket in (None, str(agent.state_dir / "agent.sock")):
            with httpx.Client(transport=httpx.HTTPTransport(uds=socket), timeout=30) as client:
                response = client.get(agent.address + url)
            if response.is_success:
                yield response.json()


@contextmanager
def documents(folder, release=None):
    """Yield the JSON documents of a release, or of the working tree."""
    with ExitStack() as stack:
        yield Documents(
            UpgradingRack(folder, stack, release), release.path if release else REPOSITORY
        )


def _sample(folder, release, sources):
    with documents(folder, release) as found:
        time.sleep(15)  # until transient warnings have cleared
        return {source: found.paths(source) for source in sources}


def _generate(scratch, version):
    frozen = read_frozen(version)
    routes = {*frozen["routes tcp"], *frozen["routes socket"]}
    sources = [r for r in routes if r.startswith("GET ") and r[4:] not in NOT_DOCUMENTS]
    sources += [f"esnode {command}" for command in COMMANDS]
    for name in "rab":
        (scratch / name).mkdir()
    release = install(scratch / "r", version)
    first, second = (_sample(scratch / name, release, sources) for name in "ab")
    for source in sorted(sources):
        if paths := first[source] & second[source]:  # other paths depend on timing
            yield from (f"[{source}]", *sorted(p for p in paths if not p.startswith(TRANSIENT)))
        else:
            print(f"no document: {source}", file=sys.stderr)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        lines = list(_generate(Path(scratch), sys.argv[1]))
    (FROZEN / f"{sys.argv[1]}-json.txt").write_text("\n".join(lines) + "\n")
