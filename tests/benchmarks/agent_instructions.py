"""Counts the instructions of four simulated agents under a budget: idle, and for a job listing.

    python tests/benchmarks/agent_instructions.py

The agents are those of the working directory, so the same file measures an earlier release in that
release's source tree. It needs Valgrind and a C compiler. Virtual time makes the counts independent
of the machine's load.
"""

import ctypes
import os
import random
import re
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

IDLE_SECONDS = 10
ENDED_JOBS = 100
"""Of each node."""
SWITCHES = """
#include <valgrind/callgrind.h>
void start(void) { CALLGRIND_START_INSTRUMENTATION; }
void stop(const char *name) { CALLGRIND_DUMP_STATS_AT(name); CALLGRIND_STOP_INSTRUMENTATION; }
"""


def play(folder, library):
    import httpx

    from esnode.jobs.model.ids import make_job_id
    from simulations.life.server import CURRENT
    from tests.simulation.row_life import Row
    from tests.support.builders.job_records import ended, starting, submitted

    switches = ctypes.CDLL(library)

    @contextmanager
    def counted(name):
        switches.start()
        yield
        switches.stop(name.encode())

    row = Row(folder)
    row.wait(10)
    with counted(f"idle for {IDLE_SECONDS} s"):
        row.wait(IDLE_SECONDS)

    rng = random.Random(1)
    for server in row.life.servers.values():
        for _ in range(ENDED_JOBS):
            job = make_job_id(0.0, rng)
            for record in submitted(job), starting(job), ended(job):
                server.agent.work.job_table.apply(record)
    agent = row.life.servers["n1"].agent
    counts = []

    async def list_jobs(path, name):
        CURRENT.set(agent)
        request = httpx.Request("GET", f"http://localhost{path}")
        with counted(name):
            response = await httpx.ASGITransport(agent.public_app).handle_async_request(request)
            await response.aread()
        counts.append(len(response.json()["jobs"]))

    for name in ("the first listing", "a later listing"):
        for path in ("/v1/cluster/jobs?all=1", "/v1/jobs"):
            agent.tasks.start_soon(list_jobs, path, f"{name}, {path}")
            row.wait(2)
    assert counts == [4 * ENDED_JOBS, ENDED_JOBS] * 2, counts


def main():
    with tempfile.TemporaryDirectory() as folder:
        library = f"{folder}/switches.so"
        compiler = ["cc", "-shared", "-fPIC", "-xc", "-o", library, "-"]
        subprocess.run(compiler, input=SWITCHES, text=True, check=True)
        options = ["--tool=callgrind", "--instr-atstart=no", f"--callgrind-out-file={folder}/out"]
        subprocess.run(
            ["valgrind", "-q", *options, sys.executable, "-P", __file__, library],
            env=os.environ | {"PYTHONPATH": os.getcwd(), "PYTHONHASHSEED": "0"},
            stdout=subprocess.DEVNULL,
            check=True,
        )
        for path in sorted(Path(folder).glob("out.*")):
            text = path.read_text()
            name = re.search(r"Client Request: (.*)", text)[1]
            count = int(re.search(r"^totals: (\d+)", text, re.MULTILINE)[1])
            print(f"{name}: {count / 1e6:,.1f} million instructions")


if __name__ == "__main__":
    if sys.argv[1:]:
        from tests.simulation.entry_point import run_and_exit

        run_and_exit(play)
    main()
