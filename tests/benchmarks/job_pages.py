"""`python -m tests.benchmarks.job_pages [history] [peers]`: what the pages of jobs cost.

- `history` is a real agent's CPU time for a filtered page, with 10,000 ended jobs and with 100.
  Each request comes after the caches have expired. A figure is the median of nine. The very
  first request also loads the view.
- `peers` counts the requests that one load of each unfiltered page sends to 1,000 members. Copy
  this file into another checkout to compare releases.
"""

import argparse
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from cluster.base import system
from tests.benchmarks.costs import FLAGS, agent_in, write_history
from tests.benchmarks.large_site.site import Site
from tests.benchmarks.measuring import cpu_seconds, machine_line, median

HISTORIES = (100, 10_000)
ROUNDS = 9
CACHE_SECONDS = 3.1
FILTERS = (
    f"user={system.user_name()}",
    "show=ended",
    "show=failed",
    "name=run-4%3F",
    "name=absent",
)
REQUESTS = "esnode_cluster_stream_requests_total"


def history():
    with ExitStack() as stack:
        agents = {}
        for count in HISTORIES:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            write_history(folder / "agent-state", count)
            agents[count] = stack.enter_context(agent_in(folder, *FLAGS))
        seconds = {(query, count): [] for query in FILTERS for count in HISTORIES}
        for _ in range(1 + ROUNDS):
            for query in FILTERS:
                for count, agent in agents.items():
                    before = cpu_seconds(agent.pid)
                    assert agent.get(f"/?view=jobs&{query}", Accept="text/html").status == 200
                    seconds[query, count].append(cpu_seconds(agent.pid) - before)
            time.sleep(CACHE_SECONDS)
    for query in FILTERS:
        few, many = (1000 * median(seconds[query, count][1:]) for count in HISTORIES)
        print(f"{query}: {many:.1f} ms / {few:.1f} ms = {many / few:.2f} (target: 2)")
        few, many = (1000 * seconds[query, count][0] for count in HISTORIES)
        print(f"  its first request: {many:.1f} ms / {few:.1f} ms")


def peers():
    with Site(1000) as site:
        site.start()
        for query in ("", "view=jobs", "view=jobs&rack={rack}", "rack={rack}", "node={node}"):
            query = query.format(rack=site.racks[2], node=site.name(16))
            time.sleep(20)  # until the caches have expired
            before = site.metric(REQUESTS, 'role="caller"')
            site.open_page(query)
            time.sleep(6)  # until the metrics have the requests
            print(f"?{query}: {site.metric(REQUESTS, 'role="caller"') - before:.0f} requests")


def main():
    parts = {"history": history, "peers": peers}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("parts", nargs="*", choices=list(parts))
    print(machine_line())
    for name in parser.parse_args().parts or parts:
        parts[name]()


if __name__ == "__main__":
    main()
