"""The Efficiency screen: work per unit of energy, policies and savings.

Terms:

- A column's `keeps` is its priority. On a narrow screen, the lowest is hidden first.
"""

from esnode.base.text import number
from esnode.model.documents.policies import PolicyRuleState
from esnode.views.console.graphics import gauge
from esnode.views.console.panels import Fact, Facts, Page
from esnode.views.console.screens import charts
from esnode.views.console.screens.common import few, node_draw
from esnode.views.console.screens.draw import with_current_draw
from esnode.views.console.store import EFFICIENCY, POLICY, View
from esnode.views.console.table import Table
from esnode.views.console.theme import level_of
from esnode.views.text.efficiency import WORKLOAD_COLUMNS, energy_text
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS

_WORKLOADS = (
    fields.text("WORKLOAD", "name", keeps=ALWAYS),
    fields.text("KIND", "kind", keeps=2),
    *WORKLOAD_COLUMNS,
    fields.watts("CAP", "limit_watts", keeps=3),
    fields.text("OPTIMIZER", "optimizer", keeps=4),
    fields.prose("DETAIL", "detail", keeps=1),
)
_RULES = (
    fields.text("POLICY", "policy", keeps=ALWAYS),
    fields.text("PROFILE", "profile", keeps=2),
    fields.numeric("GPU", "index"),
    fields.text("STATE", "state", keeps=ALWAYS),
    fields.numeric("VALUE", "value", "{:.4g}".format),
    fields.prose("CONDITION", "condition"),
    fields.prose("ACTION", "action", keeps=3),
    fields.text("DETAIL", "detail", is_wide=True),
)


def page(view: View) -> Page:
    """Efficiency, savings per workload and the state of each policy."""
    status = view.status
    query = view.of_node(EFFICIENCY)
    savings = view.read(query)
    rate = status["app_tokens_per_sec"]
    draw = status["node_power_watts"]
    per_watt = rate / draw if rate is not None and draw else None
    hint = "" if status["app"]["endpoints"] else " (no inference server is scraped)"
    output: list[Fact] = [
        ("Tokens/s", number(rate) + hint),
        ("Tokens/J", number(status["app"]["tokens_per_joule"], " over the last minute", 3)),
        ("Tokens/W", number(per_watt, " per second at the current draw", 3)),
        ("Energy saved", energy_text(savings["node"]["saved_joules"] if savings else None)),
    ]
    load: list[Fact] = [
        ("Node draw", node_draw(with_current_draw(view))),
        ("Avg GPU draw", charts.GPU_DRAW.text(status)),
        *(
            (label, gauge(signal.read(status), 100, signal.text(status), warns=False))
            for label, signal in (("Avg GPU util", charts.GPU_UTIL), ("CPU util", charts.CPU))
        ),
    ]
    workloads = savings["jobs"] if savings else ()
    empty = view.why_missing(query) or "No GPU workloads."
    return [
        [Facts("Efficiency", output), Facts("Load", load)],
        [Table("Savings", _WORKLOADS, workloads, empty=empty, caption="~ estimated")],
        [_policies(view)],
        charts.charts(view, charts.TOKENS, charts.NODE_DRAW),
    ]


def _rule_level(rule: PolicyRuleState) -> str:
    """A policy that fires and acts works as intended; only an alert asks for attention."""
    is_intended = rule["state"] == "firing" and not rule["is_alert"]
    return "ok" if is_intended or rule["condition"] == "always" else level_of(rule["state"])


def _policies(view: View) -> Table[PolicyRuleState]:
    query = view.of_node(POLICY)
    policy = view.read(query)
    rules = sorted(policy["rules"] if policy else (), key=lambda rule: rule["state"] == "ok")
    notes = (
        few(policy["errors"]) + few([policy["blocked"]] if rules else [], "info") if policy else []
    )
    return Table(
        "Policies",
        _RULES,
        rules,
        level=_rule_level,
        caption=f"mode: {policy['mode']}" if policy else "",
        empty=view.why_missing(query) or "No policy applies. Add one with `esnode policy apply`.",
        notes=notes,
    )
