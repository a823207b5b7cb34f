"""Builds the Grafana dashboards in `docs/dashboards`: `python docs/_tools/dashboards.py`.

Racks come from `esnode_cluster_info`, so the queries work with any kind of service discovery.
"""

import tomllib
from collections.abc import Callable
from pathlib import Path
from string import ascii_uppercase

from grafana_foundation_sdk.builders import common, dashboard, prometheus, stat, timeseries
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models import common as styles
from grafana_foundation_sdk.models import dashboard as models

SOURCE = models.DataSourceRef(type_val="prometheus", uid="${datasource}")
NODE = '{instance="$instance"}'
CLUSTER = 'cluster="$cluster"'
CLUSTERS = "label_values(esnode_cluster_info, cluster)"
DESCRIPTIONS = tomllib.loads(
    Path(__file__).with_name("dashboard_descriptions.toml").read_text("utf-8")
)
TOTAL_DRAW = "(esnode_rack_power_total_draw_watts or esnode_rack_power_draw_watts)"
"""Agents before 0.8.0 export only the sum of the nodes."""
UNPROTECTED = (
    '(max without (kind, severity) (esnode_rack_power_unmet_condition{severity="warning"}) or '
    'esnode_rack_power_grade{grade="C"} - ignoring (grade) '
    "(esnode_rack_power_shadow or 0 * esnode_rack_power_budget_watts))"
)


def tile(title: str, unit: str, query: str, *, is_fault: bool = False) -> stat.Panel:
    """A current value. A fault count turns red above zero."""
    steps = [models.Threshold(color="text")]
    if is_fault:
        steps.append(models.Threshold(value=1, color="red"))
    thresholds = dashboard.ThresholdsConfig().mode(models.ThresholdsMode.ABSOLUTE).steps(steps)
    return (
        stat.Panel()
        .title(title)
        .description(DESCRIPTIONS[title])
        .datasource(SOURCE)
        .unit(unit)
        .no_value("unknown")
        .span(4)
        .height(4)
        .thresholds(thresholds)
        .reduce_options(common.ReduceDataOptions().calcs(["last"]))
        .with_target(prometheus.Dataquery().ref_id("A").expr(query).legend_format(title).instant())
    )


def graph(title: str, unit: str, queries: dict[str, str]) -> timeseries.Panel:
    """A time series of queries, keyed by legend."""
    legend = common.VizLegendOptions().show_legend(True).placement(styles.LegendPlacement.BOTTOM)
    panel = timeseries.Panel().title(title).datasource(SOURCE).unit(unit).span(12).height(8)
    for reference, (name, query) in zip(ascii_uppercase, queries.items(), strict=False):
        panel.with_target(prometheus.Dataquery().ref_id(reference).expr(query).legend_format(name))
    return panel.description(DESCRIPTIONS[title]).axis_soft_min(0).legend(legend)


def page(
    uid: str, title: str, variables: dict[str, str], *panels: stat.Panel | timeseries.Panel
) -> models.Dashboard:
    """A dashboard with a data source selector and links to the other dashboards."""
    links = dashboard.DashboardLink("esnode").type(models.DashboardLinkType.DASHBOARDS)
    builder = (
        dashboard.Dashboard(f"esnode / {title}")
        .uid(uid)
        .tags(["esnode"])
        .refresh("30s")
        .time("now-1h", "now")
        .tooltip(models.DashboardCursorSync.CROSSHAIR)
        .link(links.tags(["esnode"]).keep_time(True))
        .with_variable(dashboard.DatasourceVariable("datasource").type("prometheus"))
    )
    for name, query in variables.items():
        builder.with_variable(
            dashboard.QueryVariable(name)
            .datasource(SOURCE)
            .query(query)
            .refresh(models.VariableRefresh.ON_TIME_RANGE_CHANGED)
            .sort(models.VariableSort.ALPHABETICAL_ASC)
        )
    for number, panel in enumerate(panels, start=1):
        builder.with_panel(panel.id(number))
    return builder.build()


def per_gpu(metric: str, legend: str = "") -> dict[str, str]:
    """A metric of the selected node, labelled by GPU index."""
    indexes = f"group by (uuid, index) (esnode_gpu_info{NODE})"
    return {"GPU {{index}}" + legend: f"{metric}{NODE} * on (uuid) group_left (index) {indexes}"}


def busiest_interfaces(counter: str) -> str:
    """One rate for each interface. A sum would count bytes again in each bond, VLAN and bridge."""
    return f"topk(10, rate({counter}{NODE}[$__rate_interval]))"


def fleet(aggregate: str, metric: str, selector: str = CLUSTER) -> str:
    """Aggregate a metric over the selected cluster."""
    members = f"group by (instance, rack) (esnode_cluster_info{{{selector}}})"
    return f"{aggregate} ({metric} * on (instance) group_left (rack) {members})"


def rack(aggregate: str, metric: str) -> str:
    """Aggregate a metric over the selected rack."""
    return fleet(aggregate, metric, f'{CLUSTER},rack="$rack"')


def rack_watts(name: str, aggregate: str = "max") -> str:
    """A total of the selected rack, which each of its nodes reports."""
    return rack(aggregate, f'esnode_rack_power_{name}_watts{{currency="rack:$rack"}}')


def per_rack(aggregate: str, metric: str) -> dict[str, str]:
    """One series for each rack of the selected cluster."""
    return {"{{rack}}": fleet(f"{aggregate} by (rack)", metric)}


def per_node(metric: str) -> dict[str, str]:
    """One series for each node of the selected rack."""
    return {"{{instance}}": rack("max by (instance)", metric)}


def effect_graphs(select: Callable[[str, str], str]) -> list[timeseries.Panel]:
    """The slowdown of each rack, and in shadow mode the gain over the site's own limits."""

    def work(name: str) -> str:
        return select("sum by (rack)", f"rate(esnode_work_{name}_seconds_total[$__rate_interval])")

    def predicted(name: str, labels: str = "") -> str:
        metric = f"esnode_rack_power_predicted_{name}_ratio{labels}"
        return select("avg by (rack, site_limits)", metric)

    legend = "{{rack}} predicted, site limits {{site_limits}}"
    slowdown = f"1 - {work('done')} / ({work('uncapped')} > 0)"
    # Without site limits, only `kept` exists, and it compares with static caps: a weak baseline.
    gain = predicted("gain", '{site_limits="lifted"}')
    return [
        graph("Slowdown", "percentunit", {"{{rack}}": slowdown, legend: predicted("slowdown")}),
        graph("Predicted gain over site limits", "percentunit", {"{{rack}}": gain}),
    ]


def state_tiles(select: Callable[[str, str], str]) -> list[stat.Panel]:
    """The nodes in each state that explains a missing gain."""
    states = {
        "Nodes in shadow mode": 'kind="observe",subject="power"',
        "Nodes frozen": 'kind="frozen"',
        "Nodes held by site limits": 'kind="site_limited"',
    }
    query = "(esnode_node_condition{%s} or on (instance) 0 * esnode_agent_build_info)"
    return [
        tile(title, "none", select("sum", query % labels)).span(8)
        for title, labels in states.items()
    ]


def training_graphs() -> list[timeseries.Panel]:
    """The jobs of the selected node that count steps."""
    job = "{{job_name}} {{job_id}}"
    return [
        graph(
            "Steps per second",
            "none",
            {job: f"rate(esnode_job_steps_total{NODE}[$__rate_interval])"},
        ),
        graph("Energy per step", "joule", {job: f"esnode_job_step_energy_joules{NODE}"}),
        graph("Training progress", "percentunit", {job: f"esnode_job_progress_ratio{NODE}"}),
        graph("Training time left", "s", {job: f"esnode_job_remaining_seconds{NODE}"}),
    ]


def node_dashboard() -> models.Dashboard:
    """One node and its GPUs. Needs no cluster."""
    draw = f"max(esnode_node_power_watts{NODE})"
    return page(
        "esnode-core",
        "Node",
        {"instance": "label_values(esnode_agent_build_info, instance)"},
        tile("Power draw", "watt", draw),
        tile("Power is estimated", "bool_yes_no", f"esnode_node_power_estimated{NODE}"),
        tile("GPUs up", "none", f"sum(esnode_gpu_up{NODE})"),
        tile("Hottest GPU", "celsius", f"max(esnode_gpu_temperature_celsius{NODE})"),
        tile("Running jobs", "none", 'esnode_jobs{instance="$instance",state="running"}'),
        tile("Degradations", "none", f"esnode_degradation_score{NODE}", is_fault=True),
        graph(
            "Node power",
            "watt",
            {
                "draw": draw,
                "cap": f"esnode_power_cap_watts{NODE}",
                "predicted cap": f"esnode_power_predicted_cap_watts{NODE}",
            },
        ),
        graph(
            "GPU power",
            "watt",
            per_gpu("esnode_gpu_power_watts") | per_gpu("esnode_gpu_power_limit_watts", " limit"),
        ),
        graph(
            "GPU utilization",
            "percentunit",
            per_gpu("esnode_gpu_utilization_ratio")
            | per_gpu("esnode_gpu_mig_utilization_ratio", " MIG {{gpu_instance}}"),
        ),
        graph("GPU memory used", "bytes", per_gpu("esnode_gpu_memory_used_bytes")),
        graph("GPU temperature", "celsius", per_gpu("esnode_gpu_temperature_celsius")),
        graph("GPU failure risk", "none", per_gpu("esnode_gpu_failure_risk_score")),
        graph(
            "GPUs with limited clocks",
            "none",
            {"{{reason}}": f"sum by (reason) (esnode_gpu_clocks_event_reason{NODE})"},
        ),
        *training_graphs(),
        graph(
            "CPU and memory",
            "percentunit",
            {
                "CPU": f"esnode_cpu_utilization_ratio{NODE}",
                "memory": f"esnode_memory_used_bytes{NODE} / esnode_memory_total_bytes",
            },
        ),
        graph(
            "Network",
            "Bps",
            {
                "{{iface}} received": busiest_interfaces("esnode_network_rx_bytes_total"),
                "{{iface}} sent": busiest_interfaces("esnode_network_tx_bytes_total"),
            },
        ),
        graph(
            "Age of the readings",
            "s",
            {"{{collector}}": f"max by (collector) (esnode_agent_collector_age_seconds{NODE})"},
        ),
    )


def fleet_dashboard() -> models.Dashboard:
    """Every rack of one cluster."""
    unprotected = fleet("max by (currency)", UNPROTECTED)
    budget = "esnode_rack_power_budget_watts"
    used = f"{TOTAL_DRAW} / (esnode_rack_power_limit_watts < {budget} or {budget})"
    binding = fleet("max by (currency)", "esnode_rack_power_binding")
    return page(
        "esnode-fleet",
        "Fleet",
        {"cluster": CLUSTERS},
        tile("Nodes reporting", "none", f"count(esnode_cluster_info{{{CLUSTER}}})"),
        tile(
            "Nodes failed",
            "none",
            fleet("min", 'esnode_cluster_members{state="failed"}'),
            is_fault=True,
        ),
        tile("GPUs up", "none", fleet("sum", "esnode_gpu_up")),
        tile("GPUs down", "none", fleet("sum", "(1 - esnode_gpu_up)"), is_fault=True),
        tile("Draw of reporting nodes", "watt", fleet("sum", "esnode_node_power_watts")),
        tile("Enforcement faults", "none", f"sum({unprotected})", is_fault=True),
        *state_tiles(fleet),
        *effect_graphs(fleet),
        graph("Power draw", "watt", per_rack("sum", "esnode_node_power_watts")),
        graph("Budget used", "percentunit", {"{{currency}}": fleet("max by (currency)", used)}),
        graph("Budgets that hold nodes back", "bool_yes_no", {"{{currency}}": binding}).span(24),
        graph("GPU utilization", "percentunit", per_rack("avg", "esnode_gpu_utilization_ratio")),
        graph("Hottest GPU", "celsius", per_rack("max", "esnode_gpu_temperature_celsius")),
        graph("Highest failure risk", "none", per_rack("max", "esnode_gpu_failure_risk_score")),
        graph("Degraded nodes", "none", per_rack("sum", "(esnode_degradation_score > bool 0)")),
        graph(
            "Jobs",
            "none",
            {
                "{{state}}": fleet("sum by (state)", "esnode_jobs"),
                "migrating": fleet("sum", "esnode_migrations_under_way"),
            },
        ),
        graph(
            "Agent versions",
            "none",
            {"{{version}}": fleet("count by (version)", "esnode_agent_build_info")},
        ),
    )


def rack_dashboard() -> models.Dashboard:
    """The budget of one rack and its distribution."""
    grade_c = rack("max", UNPROTECTED)
    names = "budget", "peak", "limit", "caps", "draw", "floors"
    totals = {name: rack_watts(name) for name in names}
    totals["draw"] = f"{rack_watts('total_draw')} or {totals['draw']}"
    predicted = "esnode_power_predicted_cap_watts"
    totals["predicted caps"] = rack("sum", predicted)
    caps = per_node("esnode_power_cap_watts")
    caps["{{instance}} predicted"] = rack("max by (instance)", predicted)
    meters = rack("max by (meter)", 'esnode_meter_power_watts{role="rack"}')
    shortfall = "clamp_min(esnode_power_demand_watts - esnode_power_cap_watts, 0)"
    domains = {
        f"{{{{currency}}}} {name}": rack("max by (currency)", metric)
        for name, metric in (("budget", "esnode_rack_power_budget_watts"), ("draw", TOTAL_DRAW))
    }
    capped_by = rack("sum by (currency)", "esnode_power_cap_domain")
    transfers = "60 * rate(esnode_power_transfers_given_total[$__rate_interval])"
    slots = rack("max by (state)", 'esnode_rack_power_slots{currency="rack:$rack"}')
    return page(
        "esnode-rack-power",
        "Rack power",
        {"cluster": CLUSTERS, "rack": f"label_values(esnode_cluster_info{{{CLUSTER}}}, rack)"},
        tile("Enforcement fault", "bool_yes_no", grade_c, is_fault=True),
        tile("Budget", "watt", totals["budget"]),
        tile("Caps", "watt", totals["caps"]),
        tile("Draw", "watt", totals["draw"]),
        tile("Stranded", "watt", rack_watts("stranded", "min"), is_fault=True),
        tile("Gates closed", "none", rack("sum", "(1 - esnode_power_gate_open)"), is_fault=True),
        tile("Peak", "watt", totals["peak"]).no_value("-").span(8),
        tile("Temporary limit", "watt", totals["limit"]).no_value("-").span(8),
        tile("Predicted caps", "watt", totals["predicted caps"]).no_value("-").span(8),
        *state_tiles(rack),
        graph("Rack power", "watt", totals).span(24),
        *effect_graphs(rack),
        graph("The rack and the domains above it", "watt", domains),
        graph("Nodes by the budget that sets their cap", "none", {"{{currency}}": capped_by}),
        graph("Node caps", "watt", caps),
        graph("Node draw", "watt", per_node("esnode_node_power_watts")),
        graph("Demand above the cap", "watt", per_node(shortfall)),
        graph("Emergency throttle", "watt", per_node("esnode_power_throttle_watts")),
        graph("Share transfers per minute", "none", per_node(transfers)),
        graph("Slots", "none", {"{{state}}": slots}),
        graph("Rack meters", "watt", {"{{meter}}": meters}),
        graph("Unaccounted load", "watt", {"unaccounted": rack_watts("unaccounted")}),
    )


def render() -> dict[str, str]:
    """Return the JSON of each dashboard, by file name."""
    encoder = JSONEncoder(sort_keys=True, indent=2)
    pages = node_dashboard(), fleet_dashboard(), rack_dashboard()
    return {f"grafana-{one.uid}.json": encoder.encode(one) + "\n" for one in pages}


if __name__ == "__main__":
    for file_name, text in render().items():
        (Path(__file__).parents[1] / "dashboards" / file_name).write_text(text, encoding="utf-8")
