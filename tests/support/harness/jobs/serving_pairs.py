"""Two hosts on a private network, with a stand-in model server and its clients."""

import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.support.harness.agent.agents import NotInTime, wait_until
from tests.support.harness.cluster.netns import Fleet, NamespaceHost
from tests.support.harness.jobs.job_agents import end_all
from tests.support.harness.jobs.migration_racks import FAULTY
from tests.support.programs.faulty_agent import arm

PORT = 8000
LOAD_SECONDS = 2.0
"""The time for which a new server listens but is not ready, as while it loads its weights."""

ENGINE = """
import http.server, os, pathlib, signal, sys, time
began = time.monotonic()
broken = pathlib.Path(sys.argv[1])
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        is_loaded = time.monotonic() - began > float(sys.argv[2])
        body = b'vllm:num_requests_running{model_name="m"} 0\\n'
        self.send_response(200 if is_loaded else 503)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *words):
        pass
if broken.exists():
    time.sleep(1.0)
    sys.exit("out of memory")
http.server.ThreadingHTTPServer(("0.0.0.0", 8000), Handler).serve_forever()
"""

ASKER = """
import http.client, sys, time
while True:
    who = []
    for host in sys.argv[1:]:
        connection = http.client.HTTPConnection(host, 8000, timeout=1)
        try:
            connection.request("GET", "/v1/models")
            if connection.getresponse().status == 200:
                who.append(host)
        except OSError:
            pass
        connection.close()
    print(f"{time.monotonic():.2f}", *who, flush=True)
    time.sleep(0.03)
"""


class ServingPair:
    """Two machines, and a model server that may run on both at once."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self._stack = folder, stack
        fleet = Fleet(folder, stack)
        self.machines: dict[str, NamespaceHost] = {}
        for name in ("n1", "n2"):
            # Eight GPUs, because a reservation for a source that died lasts for two minutes.
            flags = ("--jobs-from-peers", "all", "--hardware", "simulated:h100x8")
            machine = fleet.add(name, within=FAULTY, flags=flags)
            stack.callback(end_all, machine.state)
            machine.start()
            self.machines[name] = machine
        fleet.all_here()
        # A node that has read only some of its GPUs would win the placement, or refuse a migration.
        wait_until(self._are_gpus_read, seconds=60, why="both agents have read all their GPUs")
        (folder / "engine.py").write_text(ENGINE)
        self.broken = folder / "broken"
        """While this file exists, a new copy of the server fails to start."""
        self._asked = folder / "asked"

    def _are_gpus_read(self) -> bool:
        pages = (one.get("/metrics").body for one in self.machines.values())
        return all(page.count(b"\nesnode_gpu_power_watts{") == 8 for page in pages)

    def begin(self) -> str:
        """Submit the server on n1, start polling both nodes, and return the job's ID."""
        command = [sys.executable, str(self.folder / "engine.py"), str(self.broken)]
        engine = {"kind": "vllm", "url": f"http://127.0.0.1:{PORT}", "replicated": True}
        spec = {
            "name": "serve",
            "command": [*command, str(LOAD_SECONDS)],
            "adapter": "engine",
            "engine": engine,
            "devices": {"gpu": 1},
            "stop": {"grace": "2s"},
        }
        reported: Any = self.machines["n1"].post("/v1/jobs", {"spec": spec}).json()
        wait_until(lambda: self.answering() == ["n1"], seconds=30, why="n1 answers")
        asker = self.folder / "asker.py"
        asker.write_text(ASKER)
        places = [machine.place for machine in self.machines.values()]
        with self._asked.open("wb") as output:
            asking = subprocess.Popen(
                [*places[0].within, sys.executable, asker, *(one.address for one in places)],
                stdout=output,
            )
        self._stack.callback(asking.wait)
        self._stack.callback(asking.kill)
        wait_until(lambda: self.rounds(), seconds=60, why="it is asked")
        return str(reported["id"])

    def rounds(self) -> list[list[str]]:
        """Return, for each poll of both nodes, those whose server answered."""
        return [line.split()[1:] for line in self._asked.read_text().splitlines()[:-1]]

    def answering(self) -> list[str]:
        """Return the nodes whose agents report a ready server."""
        up = [one for one in self.machines.values() if one.agent is not None]
        return [one.name for one in up if one.get("/v1/jobs/serve/ready").status == 200]

    def jobs(self, name: str) -> list[dict[str, Any]]:
        found: Any = self.machines[name].get("/v1/jobs").json()["jobs"]
        return [one for one in found if one["name"] == "serve"]

    def live(self) -> list[tuple[str, str]]:
        """Return the node and job ID of each copy that has not ended."""
        return [
            (name, one["id"])
            for name in self.machines
            for one in self.jobs(name)
            if one["phase"] in ("queued", "running", "stopping", "handed")
        ]

    def migrate(self, job: str, donor: str, recipient: str) -> None:
        """Start a migration, which the agent must accept."""
        answer = self._request_migration(job, donor, recipient)
        assert "migrations" in answer, answer

    def _request_migration(self, job: str, donor: str, recipient: str) -> dict[str, Any]:
        return self.machines[donor].post(f"/v1/jobs/{job}/move", {"to": recipient}).json()

    def migrate_until_death(
        self, job: str, donor: str, recipient: str, victim: NamespaceHost
    ) -> None:
        """Request the migration until the agent `victim` dies.

        A restarted agent refuses at first.
        """
        dead = victim.process.process
        reported: object = ""

        def is_dead() -> bool:
            nonlocal reported
            if dead.poll() is None:
                reported = self._request_migration(job, donor, recipient)
                time.sleep(0.5)
            return dead.poll() is not None

        try:
            wait_until(is_dead, seconds=40, why=f"death of {victim.name}")
        except NotInTime as late:
            raise NotInTime(f"{late}; it says {reported}") from None

    def is_settled(self) -> bool:
        """Whether exactly one copy of the model server exists and answers, and none is being
        replaced.
        """
        stages = {one["stage"] for name in self.machines for one in self.replacements(name)}
        return (
            stages <= {"replaced", "given up"}
            and len(self.live()) == 1
            and len(self.answering()) == 1
        )

    def replacements(self, name: str) -> list[dict[str, Any]]:
        found: Any = self.machines[name].get("/v1/migrations").json()["replacements"]
        return list(found)

    def wait_for_stage(self, stage: str) -> None:
        """Wait until the replacement of n1's model server by a new copy has reached this stage."""
        try:
            wait_until(
                lambda: [one["stage"] for one in self.replacements("n1")] == [stage],
                seconds=40,
                why=f"the replacement is {stage}",
            )
        except NotInTime as late:
            raise NotInTime(f"{late}; {self.replacements('n1')}; n2: {self.jobs('n2')}") from None

    def arm(self, name: str, kind: str, when: str) -> Path:
        return arm(self.machines[name].state / "jobs", kind, when)

    def check(self) -> None:
        """Assert that a server answered in every poll."""
        rounds = self.rounds()
        assert all(rounds), f"nobody answered in {rounds.count([])} of {len(rounds)} rounds"
