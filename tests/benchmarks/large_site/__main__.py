"""`python -m tests.benchmarks.large_site`: one real agent, and commands, in a large cluster.

The agent has 8 simulated GPUs. A second process imitates all other nodes, each on its own loopback
address. They are idle, and confirm every operator command at once. They never give back watts, so
`cluster freeze` times out if the real agent has given them any.

Figures are CPU seconds. A stall is the CPU time of the longest step of the agent's event loop. The
imitated nodes share one core, so judge a timeout by the agent's CPU time.
"""

import argparse
import re
import signal
import statistics
import sys
import time

from tests.benchmarks.large_site.site import Site
from tests.benchmarks.large_site.stand_ins import RACK_WATTS


def compare_cut_with_status(site, scope):
    """Print the CPU time that `power limit add` takes to sign a limit, as a multiple of that of
    `cluster status`.
    """
    # A later start leaves the site the same for every run, and the command ends at the signature.
    cut = f"power limit add {scope} --reduce 10% --from +2h --for 1h --reason grid --yes"
    cpu_seconds = {"cluster status": [], cut: []}
    for command in [*cpu_seconds] * 3:
        result = site.run(*command.split())
        assert command != cut or result.exit == 0, result.text
        cpu_seconds[command].append(round(result.cpu + result.agent_cpu, 2))
    status, signed = map(statistics.median, cpu_seconds.values())
    print(f"until signed: {signed / status:.1f} times the status (target: 3)", cpu_seconds)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    for name, default in (
        ("nodes", 1008),
        ("rack-nodes", 8),
        ("row-nodes", 144),
        ("seconds", 30),
        ("timeout", 300),
    ):
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--down", type=int, default=0, help="the number of members that fail")
    for name, text in {
        "first-apply": "`site apply` creates every budget",
        "no-summaries": "racks publish no summaries",
        "join": "a second real agent joins through the first, and is measured instead",
        "print": "print the output of each command",
        "hold": "stay up, and print the environment for commands",
    }.items():
        parser.add_argument(f"--{name}", action="store_true", help=text)
    parser.add_argument("--only", default="", help="a pattern that selects among the commands")
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    with Site(
        options.nodes,
        options.rack_nodes,
        options.row_nodes,
        not options.first_apply,
        not options.no_summaries,
    ) as site:

        def show(command):
            result = vars(site.run(*command.split(), seconds=options.timeout))
            print(result["text"] * options.print, end="")
            last = result.pop("text").strip().rpartition("\n")[2][:200]
            print(command.replace(f"{site.root}/", ""), result, last if result["exit"] else "")

        site.start()
        print("start: CPU seconds and MiB", site.usage(), "stall", site.stall(0))
        if options.first_apply:
            show(f"power site apply {site.site_file()} --yes")
        print({name: (site.state / name).stat().st_size for name in ("operator.log", "roster.log")})
        site.fail_members(options.down)
        if options.join:
            print("join: seconds", site.join(), "CPU and MiB", site.usage(), "stall", site.stall(0))
        time.sleep(5)
        print("steady", vars(site.steady(options.seconds)))
        if options.hold:
            print(
                "export",
                *(f"{key}={value}" for key, value in site.env.items() if key != "PATH"),
                f"AGENT_PID={site.agent.pid}",
            )
            signal.pause()
        if re.search(options.only, "web view"):
            print("web view, with its imports", vars(site.open_page()))
            for _ in range(3):
                print("web view", vars(site.open_page()))
                show("cluster status")
        top = "site" if site.count > 256 else "row-n0"
        if re.search(options.only, "until signed"):
            compare_cut_with_status(site, top)
            compare_cut_with_status(site, "--all")
        for command in (
            "cluster status",
            "cluster alerts",
            "power site status",
            f"power site plan {site.site_file()}",
            f"power site plan {site.site_file(RACK_WATTS - 500)}",
            f"power limit add dc1-r[0000-{min(62, len(site.racks) - 1):04}] --reduce 5% --for 1h "
            "--reason racks --yes",
            f"power limit add {top} --reduce 10% --for 1h --reason grid --yes --wait 3m",
            "cluster freeze --reason test --yes",
        ):
            if re.search(options.only, command):
                show(command)
        print("end: CPU seconds and MiB", site.usage())


if __name__ == "__main__":
    main()
