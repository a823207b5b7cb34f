"""Writes pages beside it from tables: those that the agent runs by, and that of reported faults.

Run it after a change of `esnode.config.keys`, `esnode.metrics` or `tests/reported_faults.toml`:
`python docs/generate.py`. A test compares the files with what this makes. It is no part of the
package, so that an agent carries no documentation.
"""

import re
import tomllib
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

from esnode.config import KEYS, Key
from esnode.metrics import ALIASES, GROUPS, METRICS, PROFILES, Metric
from esnode.metrics.aliases import KUBERNETES
from esnode.metrics.aliases_system import NOT_SERVED

FOLDER = Path(__file__).resolve().parent

CONFIGURATION_HEAD = """\
# Configuration

<!-- Made by docs/generate.py from esnode/config/keys.py: change it there. -->

A value is looked for in this order, and the first one found holds:

1. a flag of the command line, before or after the command: `esnode agent --scrape-interval 1s`
2. an environment variable: `ESNODE_SCRAPE_INTERVAL=1s`
3. the configuration file: `scrape_interval = "1s"`
4. the default

The file is TOML. It is the one that `--config FILE` or `ESNODE_CONFIG` names, else `esnode.toml` in
the working directory, else `/etc/esnode/esnode.toml`. `esnode config show` prints every value and
where it comes from, with secrets masked; `esnode config set KEY=VALUE` changes the file and keeps
its comments.

Mistakes are found before anything starts: an unknown key, a number without its unit or an address
that is none stops the command with one line for each. SIGHUP loads the configuration again; a bad
one is refused as a whole and the running one stays. A key that needs a restart says so in the log.

[Input formats and limits](input.md) lists the spellings of watts, durations and sizes.
Lists are TOML lists, or text with
commas. Booleans are `true` or `false`; flags take them as a value: `--enable-cpu false`.

Options that are no keys: `--config FILE` (or `ESNODE_CONFIG`) names the file, `--agent URL` (or
`ESNODE_AGENT`) the agent that `status`, `metrics` and `diagnostics` ask, `--no-color` (or
`NO_COLOR`, `ESNODE_NO_COLOR`) turns colours off, `--version` tells the version, and `--live` makes
`esnode agent` show a table.
"""

DORMANT_HEAD = """\
## Keys without effect

Keys of the predecessor that nothing reads yet. They are accepted and checked, so that its files
work unchanged, and `esnode config show` marks those that are set.
"""

METRICS_HEAD = """\
# Metrics

<!-- Made by docs/generate.py from esnode/metrics and docs/predecessor.toml: change them there. -->

All of these are served at `/metrics`, in Prometheus' text format or, to those who ask for it, in
OpenMetrics. What a machine does not have, and what could not be read lately, is absent: a value of
0 was measured. Counters that begin with the agent say so; the others are the kernel's or the
device's own.

- **Looking for an old name?** Search this page: each family lists the names that it has in other
  exporters, and [below](#names-of-other-exporters) each old name has its own line.
- **Less of it**: `/metrics?collect[]=gpu&collect[]=power` serves some collectors only,
  `?exclude[]=cluster` all but some, `?profile=NAME` a named selection ({profiles}).
- **Too much of it**: a family has at most `metrics_series_max` series. Those that were served
  before stay; how many are left out is in `esnode_metrics_series_dropped_total`, in `/status` and
  in `esnode diagnostics`.

GPU values carry the label `uuid` alone. `esnode_gpu_info` carries the identity once:

    esnode_gpu_power_watts * on(uuid) group_left(name, index) esnode_gpu_info

The sections are the collectors, as `collect[]` names them.
"""

ALIASES_HEAD = """\
## Names of other exporters

Off by default. `metric_aliases = [{sets}]` serves them beside the families
above, made from the same values with a factor for the unit, so that dashboards made for them go on
working. Where nothing stands under "Use instead", the value is served under the old name alone.
With `esnode-core`, the GPU families above also carry the predecessor's `index` label after `uuid`.
"""

NOT_SERVED_HEAD = """\
### What is left out of node_exporter's names

Of the families that it serves by default, these have no alias. A test compares the list with a
running node_exporter (1.5), so there are no others.
"""

PREDECESSOR_HEAD = """\
## Every family of the predecessor

In its own order, with `metric_aliases = ["esnode-core"]` (and `k8s_mode = true` for the `_compat`
names). Each is served with a right value, or not at all: a constant 0 is a lie. What some of them
[mean now](operating/migrating.md) is different on purpose.
"""

FAULTS_HEAD = """\
# Faults that users of other exporters reported

<!-- Made by docs/generate.py from tests/reported_faults.toml: change them there. -->

Exporters of GPUs, hosts and power have been in use for years, and their users wrote down what went
wrong. Here are {count} such faults, what esnode does instead, and the tests that fail if it ever
stops doing so. They run real agents over a driver that hangs, loses GPUs and is upgraded, over
recorded machines and over kernels' logs.
"""

SOURCES = {
    "cpu": "`/proc/stat`, `/proc/loadavg`, `/proc/pressure`, hwmon",
    "memory": "`/proc/meminfo`, `/proc/vmstat`",
    "filesystem": "`/proc/1/mountinfo`, statvfs(3) of each mount",
    "disk": "`/proc/diskstats`",
    "network": "`/proc/1/net`, `/sys/class/net`; links, ARP and NFS at most twice a minute",
    "numa": "`/sys/devices/system/node`",
    "power": "RAPL (`/sys/class/powercap`), hwmon power sensors, and what follows for the node",
    "ipmi": "the baseboard controller, by ipmitool",
    "gpu": "NVML for NVIDIA, sysfs for AMD and Intel, or the simulated machine",
    "kernel_log": "`/dev/kmsg`",
    "app": "the `/metrics` of inference servers (`app_metrics_url`)",
    "agent": "the agent itself",
    "cluster": "this node's part in gossip",
    "rack_power": "this node's part in rack power",
    "jobs": "the jobs of this node",
    "control": "what the agent does by itself",
    "hardware": "EDAC, hwmon, NVMe drives, the kernel's own words",
    "rdma": "`/sys/class/infiniband`",
    "system": "`/etc/os-release`, `/proc/mdstat`, `/proc/schedstat`, sysfs (CPUs, DMI, watchdogs)",
    "textfile": "the folder `textfile_dir`, whose own families are served as they are written",
    "units": "systemd, by `systemctl list-units`",
    "clock": "adjtimex(2)",
    "work": "systemd, Slurm and the kubelet",
}
"""Where the values of a collector come from."""

ALIAS_TITLES = {
    "esnode-core": "the predecessor",
    "dcgm": "dcgm-exporter",
    "node": "node_exporter",
}

_UNITS = (
    ("_bytes_per_second", "B/s"), ("_bytes", "B"), ("_microseconds", "us"), ("_seconds", "s"),
    ("_watts", "W"), ("_watt", "W"), ("_joules", "J"), ("_celsius", "degrees C"),
    ("_hertz", "Hz"), ("_mhz", "MHz"), ("_ratio", "0-1"), ("_percent", "%"), ("_ms", "ms"),
    ("_rpm", "rpm"), ("_grams", "g"),
)  # fmt: skip


def default_of(key: Key) -> str:
    """The default as one would write it."""
    value = key.default
    match value:
        case None | ():
            return "not set"
        case bool():
            return f"`{str(value).lower()}`"
        case float() if key.metavar == "DURATION":
            return f"`{value:g}s`"
        case float():
            return f"`{value:g}`"
        case tuple() if not hasattr(value, "port"):
            return "`" + ",".join(map(str, value)) + "`"
        case _:
            return f"`{value}`"


def describe_key(key: Key) -> str:
    """One section about one key."""
    flags = ", ".join(f"`{flag} {key.metavar}`" for flag in (key.flag, *key.flag_aliases))
    variables = ", ".join(f"`{name}`" for name in (key.environment, *key.environment_aliases))
    lines = [
        f"### {key.name}",
        "",
        key.help,
        "",
        f"- Default: {default_of(key)}",
        f"- Flag: {flags}; variable: {variables}",
        "- A running agent takes it " + ("at SIGHUP" if key.is_reloadable else "after a restart"),
    ]
    if key.is_secret:
        lines.append("- Secret: never shown")
    if key.file_aliases:
        older = ", ".join(f"`{name}`" for name, _ in key.file_aliases)
        lines.append(f"- Also read from the file as {older}")
    return "\n".join(lines) + "\n"


def render_configuration() -> str:
    """The whole of `configuration.md`."""
    dormant = [key for key in KEYS.values() if key.is_dormant]
    rows = [
        [
            f"`{key.name}`",
            ", ".join(f"`{flag}`" for flag in (key.flag, *key.flag_aliases)),
            ", ".join(f"`{name}`" for name in (key.environment, *key.environment_aliases)),
            default_of(key),
            key.help,
        ]
        for key in dormant
    ]
    return "\n".join(
        [
            CONFIGURATION_HEAD,
            "## Keys",
            "",
            *(describe_key(key) for key in KEYS.values() if not key.is_dormant),
            DORMANT_HEAD,
            *table(["Key", "Flag", "Variable", "Default", "What it is for"], rows),
            "",
        ]
    )


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> Iterator[str]:
    """The lines of a Markdown table."""
    for row in (header, ["---"] * len(header), *rows):
        yield "| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |"


def unit(metric: Metric) -> str:
    """The unit of its values; nothing for a count, a state or an identity."""
    in_help = re.search(r"\(in ([^)]+)\)", metric.help)
    if in_help:
        return in_help[1]
    name = metric.name.removesuffix("_compat").removesuffix("_total")
    return next((word for suffix, word in _UNITS if name.endswith(suffix)), "")


def old_names(metric: Metric) -> Iterator[str]:
    """What other exporters call it, with the alias set that serves the name."""
    for alias_set, aliases in ALIASES.items():
        for alias in aliases:
            if alias.successor == metric.name:
                yield f"`{alias.name}` ({alias_set})"


def labels(metric: Metric) -> str:
    """All of its labels."""
    return ", ".join(f"`{label}`" for label in metric.labels)


def describe_metrics(metrics: Iterable[Metric]) -> Iterator[str]:
    """A table of our own families."""
    rows = (
        [
            f"`{metric.name}`",
            metric.kind,
            unit(metric),
            labels(metric),
            ", ".join(name for name, chosen in PROFILES.items() if chosen.takes(metric)),
            metric.help,
            "<br>".join(old_names(metric)),
        ]
        for metric in metrics
    )
    return table(["Name", "Type", "Unit", "Labels", "Profiles", "Meaning", "Elsewhere"], rows)


def describe_aliases(aliases: Iterable[Metric]) -> Iterator[str]:
    """A table of old names."""
    rows = (
        [
            f"`{old.name}`",
            old.kind,
            unit(old),
            labels(old),
            f"`{old.successor}`" if old.successor else "",
        ]
        for old in aliases
    )
    return table(["Old name", "Type", "Unit", "Labels", "Use instead"], rows)


def describe_not_served() -> Iterator[str]:
    """A table of node_exporter's families that no alias gives."""
    rows = (
        [", ".join(f"`node_{name}`" for name in names), why] for names, why in NOT_SERVED.items()
    )
    return table(["Names", "Why"], rows)


def describe_predecessor() -> Iterator[str]:
    """Each of the predecessor's families: how it is served, or why not."""
    document = tomllib.loads((FOLDER / "predecessor.toml").read_text(encoding="utf-8"))
    ours = {metric.name for metric in METRICS}
    old = {metric.name: metric for metric in (*ALIASES["esnode-core"], *KUBERNETES)}
    rows = []
    for number, name in enumerate(document["names"], start=1):
        if name in document["absent"]:
            how = f"not served: {document['absent'][name]}"
        else:
            how = "the same name" if name in ours else f"alias of `{old[name].successor}`"
        rows.append([str(number), f"`{name}`", how])
    return table(["", "Name", "Here"], rows)


def render_metrics() -> str:
    """The whole of `metrics.md`."""
    lines = [METRICS_HEAD.format(profiles=", ".join(f"`{profile}`" for profile in PROFILES))]
    for group in GROUPS:
        lines += [f"## {group}", "", f"From {SOURCES[group]}.", ""]
        lines += describe_metrics(metric for metric in METRICS if metric.group == group)
        lines.append("")
    lines.append(ALIASES_HEAD.format(sets=", ".join(f'"{name}"' for name in ALIASES)))
    for name, aliases in ALIASES.items():
        lines += [f"### {name}: {ALIAS_TITLES[name]}", "", *describe_aliases(aliases), ""]
    lines += [NOT_SERVED_HEAD, *describe_not_served(), ""]
    lines += ["### k8s_mode: the predecessor's Kubernetes names", ""]
    lines += [*describe_aliases(KUBERNETES), "", PREDECESSOR_HEAD, *describe_predecessor(), ""]
    return "\n".join(lines)


def shown_by(fault: dict[str, Any]) -> str:
    """The sentences that its tests are called by, with their files; or why there is none."""
    if "reason" in fault:
        return f"not tried: {fault['reason']}"
    found = (name.removeprefix("tests/").split("::test_") for name in fault["tests"])
    return "<br>".join(f"{name.replace('_', ' ')} (`{file}`)" for file, name in found)


def render_faults() -> str:
    """The whole of `reported-faults.md`."""
    path = FOLDER.parent / "tests" / "reported_faults.toml"
    faults = tomllib.loads(path.read_text(encoding="utf-8"))["fault"]
    rows = []
    for fault in faults:
        links = ", ".join(
            f"[{report}](https://github.com/{report.replace('#', '/issues/')})"
            for report in fault["reports"]
        )
        rows.append([f"{fault['symptom']}<br>{links}", fault["answer"], shown_by(fault)])
    header = ["What was reported", "What esnode does", "Shown by"]
    return "\n".join([FAULTS_HEAD.format(count=len(faults)), *table(header, rows), ""])


PAGES = {
    "configuration.md": render_configuration,
    "metrics.md": render_metrics,
    "reported-faults.md": render_faults,
}


def main() -> None:
    """Write all pages."""
    for name, render in PAGES.items():
        (FOLDER / name).write_text(render(), encoding="utf-8")


if __name__ == "__main__":
    main()
