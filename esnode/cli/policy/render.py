"""Text views of plans, policy status and efficiency.

Each `*_sections` function yields blocks of text. `show` drops the empty ones, and separates the
others with a blank line.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby

from esnode.base.text import UNKNOWN, counted, duration, number
from esnode.cli.policy.outputs import BacktestRow, PlanOutput, StatusOutput
from esnode.cli.shared.text import echo
from esnode.model.documents.policies import (
    EfficiencyStatus,
    NodePolicyPlan,
    PolicyHistory,
    PolicyPlan,
    PolicyRuleState,
    PolicyStatus,
    ProfileDifference,
    StoredRevision,
)
from esnode.views.text.cluster_text import Units
from esnode.views.text.efficiency import WORKLOAD_COLUMNS, energy_text, figure_text
from esnode.views.text.text import labelled, sanitize_document, table


def show[Document](
    document: Document, sections: Callable[[Document], Iterator[str]], *, as_json: bool
) -> None:
    """Print a document as JSON or as text."""
    if as_json:
        echo(json.dumps(document))
    else:
        echo("\n\n".join(filter(None, sections(sanitize_document(document)))))


def plan_sections(plan: PlanOutput) -> Iterator[str]:
    """Yield the sections of a plan: the selection, the changes, the rules, the backtest, the
    warnings and the totals. A section may be empty.
    """
    is_cluster = "nodes" in plan
    # A local plan has the fields of one node at its top level.
    nodes: Sequence[NodePolicyPlan] = plan.get("nodes", [plan])
    selected = sum(node["selected_count"] for node in nodes)
    total = sum(node["gpu_count"] for node in nodes)
    where = "this node"
    if is_cluster:
        where = counted(len(nodes), "node")
    yield f"Profile {plan['name']} selects {selected} of {total} GPUs on {where}."
    changes = [_change(change) for change in plan["changes"]]
    yield "\n".join(f"  {sign} {text}" for sign, text in changes)

    rows = [
        [
            node["name"],
            row["policy"],
            number(row["index"]),
            _value(row["value"]),
            row["condition"],
            row["verdict"],
            row["action"] or "",
        ]
        for node in nodes
        for row in node["rules"]
    ]
    header = "POLICY GPU VALUE CONDITION VERDICT ACTION"
    if is_cluster:
        yield _table(f"NODE {header}", rows, right=(2, 3))
    else:
        yield _table(header, [row[1:] for row in rows], right=(1, 2))
    if backtests := [_backtest(row) for row in plan.get("backtest", ())]:
        yield "Backtest on recorded readings (the effects of actions are not simulated):"
        yield _table("POLICY GPU HISTORY FIRED ACTIVE FLAPPING", backtests, right=range(1, 6))

    warnings = _cluster_warnings(plan) if is_cluster else plan["warnings"]
    yield "\n".join(f"Warning: {line}" for line in warnings)
    modes = _by_nodes(nodes, lambda node: [_mode(node)]) if is_cluster else [_mode(plan)]
    added, changed, removed = (sum(sign == kind for sign, _ in changes) for kind in "+~-")
    violations = sum(row["verdict"] == "violated" for node in nodes for row in node["rules"])
    yield (
        f"Plan: {added} to add, {changed} to change, {removed} to remove. "
        f"Current violations: {violations}.\n" + "\n".join(modes)
    )


def _cluster_warnings(plan: PolicyPlan) -> list[str]:
    return _by_nodes(plan["nodes"], lambda node: node["warnings"]) + [
        f"{name} is not previewed ({reason}), but will get the profile too"
        for name, reason in plan["unreachable"].items()
    ]


def _by_nodes(
    nodes: Sequence[NodePolicyPlan], lines_of: Callable[[NodePolicyPlan], list[str]]
) -> list[str]:
    """Return each distinct line once, with the nodes that it applies to."""
    names_by_line: dict[str, list[str]] = {}
    for node in nodes:
        for line in lines_of(node):
            names_by_line.setdefault(line, []).append(node["name"])
    return [
        f"{line} [{'all nodes' if len(node_names) == len(nodes) else ', '.join(node_names)}]"
        for line, node_names in names_by_line.items()
    ]


def _firing(counts: dict[str, int] | None) -> str:
    if counts is None:
        return UNKNOWN
    parts = (f"{name} ({counted(count, 'GPU')})" for name, count in counts.items())
    return ", ".join(parts) or "none"


def status_sections(status: StatusOutput) -> Iterator[str]:
    """Render the policy status. Neighbouring GPUs in the same state share a row."""
    yield "\n".join((_mode(status), *(f"Error: {line}" for line in status["errors"])))
    profiles = [
        [
            item["name"],
            item["version"] or UNKNOWN,
            item["source"],
            str(item["revision"]),
            str(len({row["gpu"] for row in status["rules"] if row["profile"] == item["name"]})),
        ]
        for item in status["profiles"]
    ]
    empty_text = "No profile is in force. Add one with `esnode policy apply FILE`."
    yield _table("PROFILE VERSION SOURCE REVISION GPUS", profiles, right=(3, 4)) or empty_text

    rules = []
    groups = groupby(status["rules"], _shared_cells)
    for (profile, policy, *cells), group in groups:
        rows = list(group)
        values = sorted(row["value"] for row in rows if row["value"] is not None)
        # "LOW to HIGH", or one value if both read the same.
        spread = " to ".join(dict.fromkeys(map(_value, values[:1] + values[-1:]))) or UNKNOWN
        gpus = ",".join(number(row["index"]) for row in rows)
        rules.append([f"{profile}/{policy}", gpus, spread, *cells])
    yield _table("POLICY GPUS VALUE CONDITION STATE DETAIL", rules)

    limits = [
        [
            number(row["index"]),
            number(row["power_watts"], " W"),
            number(row["clock_megahertz"], " MHz"),
            number(row.get("enforced_watts"), " W"),
            row.get("limited_by") or "-",
        ]
        for row in status["limits"]
    ]
    yield _table("GPU POWER_LIMIT CLOCK_LIMIT IN_FORCE SET_BY", limits, right=range(4))

    nodes = [
        [
            node["name"],
            node["state"],
            _mode_name(node["mode"]),
            _firing(node.get("firing")),
            node["detail"],
        ]
        for node in status["nodes"] or ()
    ]
    yield _table("NODE CLUSTER_PROFILES MODE FIRING DETAIL", nodes)


def _shared_cells(rule: PolicyRuleState) -> list[str]:
    """Return the cells in which the GPUs of one row agree."""
    return [rule["profile"], rule["policy"], rule["condition"], rule["state"], rule["detail"]]


def history_sections(history: PolicyHistory) -> Iterator[str]:
    """Render the revisions."""
    rows = [
        [
            item["name"],
            item["source"],
            str(item["revision"]),
            item["at"],
            _revision_state(item),
            item["by"],
        ]
        for item in history["revisions"]
    ]
    yield _table("PROFILE SOURCE REVISION TIME STATE BY", rows, right=(2,)) or "No revisions."


def _revision_state(revision: StoredRevision) -> str:
    if revision["is_in_force"]:
        return "in force"
    return "superseded" if revision["text"] else "deleted"


def efficiency_sections(report: EfficiencyStatus) -> Iterator[str]:
    """Render the efficiency report."""
    node = report["node"]
    jobs = report["jobs"]
    yield labelled(
        [
            ("Node draw", figure_text(node["power_watts"], " W", 0)),
            ("Energy since agent start", energy_text(node["energy_joules"])),
            ("Saved by optimize_power", energy_text(node["saved_joules"])),
            ("Tokens per joule", figure_text(node["tokens_per_joule"], "", 2)),
        ]
    )
    rows = []
    for job in jobs:
        *figures, slowdown = (column.write(job, Units.AUTO) for column in WORKLOAD_COLUMNS)
        saved = figure_text(job["saved_ratio"], "%", 1, 100)
        state = (job["detail"] or job["optimizer"]) if job["is_running"] else "job ended"
        name = job["name"] or job["id"]
        gpu_count = str(len(job["gpus"]))
        rows.append([name, gpu_count, *figures, saved, slowdown, state])
    header = "JOB GPUS DRAW GPU_ENERGY CAPPED TOKENS/J SAVED PER_UNIT SLOWDOWN OPTIMIZER"
    yield _table(header, rows, right=range(1, 9)) or "No jobs are using the GPUs."
    yield "~ is estimated, - is unknown, and all else is measured. Savings include the host."


def _table(header: str, rows: list[list[str]], *, right: Sequence[int] = ()) -> str:
    """Render a table, or "" without rows. In `header`, `_` stands for a space within a title."""
    return table([name.replace("_", " ") for name in header.split()], rows, right) if rows else ""


def _mode(document: PolicyStatus | NodePolicyPlan) -> str:
    blocked = f" ({document['blocked']})" if document["blocked"] else ""
    return f"Mode: {_mode_name(document['mode'])}{blocked}"


def _mode_name(mode: str | None) -> str:
    """Return a mode under its name in `enforcement_mode`, where "observe" is "monitor"."""
    if mode == "observe":
        return "monitor"
    return mode or UNKNOWN


def _change(change: ProfileDifference) -> tuple[str, str]:
    """Return the sign of a change (`+`, `~` or `-`) and its description."""
    name = change["name"]
    before = change["before"]
    after = change["after"]
    if before and after:
        was = "see `esnode policy diff`" if before == after else f"was: {before}"
        return "~", f"{name}: {after}\n      {was}"
    return "+" if after else "-", f"{name}: {after or before}"


def _backtest(row: BacktestRow) -> list[str]:
    labels = [row["policy"], number(row["index"])]
    if (result := row["result"]) is None:
        return [*labels, *[UNKNOWN] * 4]
    return [
        *labels,
        duration(result["covered_seconds"]),
        number(result["activations"]),
        duration(result["active_seconds"]),
        duration(result["flapping_seconds"]),
    ]


def _value(value: float | None) -> str:
    return UNKNOWN if value is None else f"{value:.4g}"
