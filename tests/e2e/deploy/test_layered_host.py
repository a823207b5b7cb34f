"""No shipped dashboard or alert counts the same traffic twice on a host with layered devices.

An example is a bonded network interface, whose bytes also appear on its ports. promtool evaluates
the queries.
"""

import json
import re
from string import Template

import pytest

from tests.support.builders.expositions import samples_of
from tests.support.builders.host_trees import write_tree
from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import REPOSITORY, run_esnode, running_agent, wait_until
from tests.support.harness.machines.systemd_hosts import run
from tests.support.harness.third_party.monitoring_stack import DASHBOARDS, RULES, VARIABLES
from tests.support.harness.third_party.peer_processes import find_program

pytestmark = [pytest.mark.peers, pytest.mark.slow]

# Two ports carry 50 MB/s each, through a bond, a VLAN and a bridge to a container.
MEGABYTES = {"eno1": 50, "eno2": 50, "bond0": 100, "bond0.30": 100, "br0": 100, "veth1": 100}
MDSTAT = """Personalities : [raid1]
md0 : active raid1 sdb[1] sda[0]
      1000 blocks super 1.2 [2/2] [UU]

unused devices: <none>
"""
GPU_WATTS = 69.85


def write_host(folder):
    """Write the host's files. Each byte counter holds one minute's traffic."""
    counters = {name: f"{rate * 60_000_000} 9 0 0 0 0 0 0" for name, rate in MEGABYTES.items()}
    net = "sys/class/net"
    files = {
        "proc/net/dev": "Inter-|\n face |\n"
        + "".join(f"{name}: {row} {row}\n" for name, row in counters.items()),
        "proc/mdstat": MDSTAT,
        "proc/diskstats": "".join(
            f"8 {minor} {name} 1 0 8 1 1 0 8 1 0 1 1\n"
            for minor, name in enumerate(("sda", "sdb", "md0"))
        ),
        f"{net}/bonding_masters": "bond0\n",
        f"{net}/bond0/bonding/slaves": "eno1 eno2\n",
        **{f"{net}/bond0/lower_eno{n}/bonding_slave/mii_status": "up\n" for n in (1, 2)},
        **{f"{net}/{name}/operstate": "up\n" for name in MEGABYTES},
    }
    write_tree(folder, files)
    for name in ("stat", "meminfo", "vmstat", "loadavg", "self"):
        (folder / "proc" / name).symlink_to(f"/proc/{name}")


@pytest.fixture(scope="module")
def scrape(tmp_path_factory):
    """Return the samples of a one-node cluster. GPU 1 has two MIG instances, and so no NVLink."""
    folder = tmp_path_factory.mktemp("host")
    write_host(folder)
    library = NvmlLibrary(folder)
    library.switch_mig_on(1, 3, 3)
    library.change({f"field.165.{link}": 0 for link in range(18)}, gpu=1)
    library.change({"gi.1.gpm.1": "40.0", "gi.2.gpm.1": "60.0"}, gpu=1)
    flags = (
        *(f"--procfs-path={folder}/proc", f"--sysfs-path={folder}/sys"),
        *("--cluster-bind=127.0.0.1:0", "--metric-aliases=esnode-core,dcgm,node"),
        *("--scrape-interval=1s", "--gpu-detail-interval=1s", "--enable-ipmi=false"),
    )
    wanted = ("cluster_info", "raid_disks", "bond_links", "gpu_mig_utilization_ratio")
    with running_agent(folder, *flags, **library.environment) as agent:
        done = run_esnode(folder, f"--state-dir={agent.state_dir}", "cluster", "init", "lab")
        assert done.returncode == 0, done.stderr
        for name in wanted:
            wait_until(lambda name=name: agent.samples(f"esnode_{name}"), seconds=60, why=name)
        return samples_of(agent.get("/metrics").text)


def evaluate(folder, scrape, queries):
    """Return the values of each query's series. Only the network's counters rise."""
    series = []
    for (name, labels), value in scrape.items():
        pairs = (*labels, ("instance", VARIABLES["instance"]), ("job", "esnode"))
        text = ",".join(f"{label}={json.dumps(content)}" for label, content in pairs)
        is_traffic = name.startswith("esnode_network_") and name.endswith("x_bytes_total")
        values = f"0+{value:f}x10" if is_traffic else f"{value:f}+0x10"
        series.append({"series": f"{name}{{{text}}}", "values": values})
    # Each test expects no series, so promtool prints those that it finds.
    tests = [
        {"expr": f'label_replace({query}, "query", "{number}", "", "")', "eval_time": "10m"}
        for number, query in enumerate(queries)
    ]
    group = {"interval": "1m", "input_series": series, "promql_expr_test": tests}
    (folder / "test.json").write_text(json.dumps({"tests": [group]}))
    output = run(find_program("promtool"), "test", "rules", folder / "test.json", code=None)
    assert "got:" in output, output
    assert "err:" not in output, output
    results = {query: [] for query in queries}
    for number, value in re.findall(r'query="(\d+)"[^}]*\} ([^\s,]+)', output):
        results[queries[int(number)]].append(float(value))
    return results


def test_no_panel_counts_anything_twice(scrape, tmp_path):
    variables = VARIABLES | {"__rate_interval": "5m"}
    panels = {
        (path.stem.removeprefix("grafana-esnode-"), panel["title"]): [
            Template(target["expr"]).substitute(variables) for target in panel["targets"]
        ]
        for path in DASHBOARDS.glob("*.json")
        for panel in json.loads(path.read_text())["panels"]
    }
    results = evaluate(tmp_path, scrape, [*{query for one in panels.values() for query in one}])
    shown = {
        key: sorted(value for query in queries for value in results[query])
        for key, queries in panels.items()
    }
    node_watts = [value for (name, _), value in scrape.items() if name == "esnode_node_power_watts"]

    assert max(shown["core", "Network"]) == pytest.approx(100e6)
    assert shown["core", "GPUs up"] == shown["fleet", "GPUs up"] == [2]
    assert shown["core", "GPU power"] == pytest.approx([GPU_WATTS, GPU_WATTS, 700, 700])
    assert len(shown["core", "GPU memory used"]) == len(shown["core", "GPU temperature"]) == 2
    assert len(shown["core", "GPU utilization"]) == 3  # one whole GPU, and two instances
    assert max(shown["core", "GPUs with limited clocks"]) == 2
    assert shown["fleet", "Nodes reporting"] == shown["fleet", "Agent versions"] == [1]
    for key in (("core", "Power draw"), ("fleet", "Power draw"), ("rack-power", "Node draw")):
        assert shown[key] == pytest.approx(node_watts)


def test_no_rule_or_hardware_expression_of_the_manual_fires(scrape, tmp_path):
    page = (REPOSITORY / "docs/monitoring/alerts.md").read_text()
    examples = re.findall(r"(?m)^\| [^|]+ \| `([^`]*esnode_[^`]*)` \|$", page)
    # These describe the machine that runs the test, or the collectors whose files the tree lacks.
    of_this_machine = re.compile(r"clock_|systemd|agent_collector|_source|resource_low")
    queries = [rule["expr"].strip() for rule in RULES.values()] + examples
    control = "esnode_raid_disks_required == 2 or esnode_bond_links == 2"

    results = evaluate(tmp_path, scrape, [*queries, control])

    assert len(examples) > 20
    assert results.pop(control) == [2, 2]
    assert [
        query for query in results if results[query] and not of_this_machine.search(query)
    ] == []
