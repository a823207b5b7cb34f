"""Exit codes of `esnode cluster status`.

With `--fail-on`, only the listed conditions count as degraded. A partition is always reported.

`_is_met` defines each condition. ``overcap`` means that a rack's draw exceeds its caps or its
budget, or that its caps exceed its budget. ``views`` means that members disagree about a node's
state.
"""

import difflib
from collections.abc import Sequence

from cluster.base.members import PRESUMED_UP_STATES, UNHEALTHY_STATES
from esnode.cli.cluster.discovery import is_discovering
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_ISOLATED
from esnode.model.codes import warning_meanings
from esnode.model.documents.cluster import ClusterStatus, MemberStatus, RackStatus
from esnode.views.text.cluster_text import STALE_AFTER_SECONDS, figure, find, whole_figure
from esnode.views.text.tables.filter import BadExpression

NONE = "none"
_OTHERS = ("overcap", "stale", "gpus", "views", "warning", "critical")
CONDITIONS = (*UNHEALTHY_STATES, *_OTHERS)
WARNING_CODES = tuple(warning_meanings())
"""Other hyphenated words are accepted too, because a newer agent may have more codes."""


def parse_conditions(text: str | None) -> tuple[str, ...] | None:
    """Parse the conditions and warning codes of `--fail-on`; None if it was not given.

    Raises:
        BadExpression: a condition is unknown.
    """
    if text is None:
        return None
    words = tuple(word.strip().lower() for word in text.split(",") if word.strip())
    for word in words:
        if word not in (*CONDITIONS, NONE, *WARNING_CODES) and "-" not in word:
            raise BadExpression(f"--fail-on: no condition {word!r}; {_suggestion(word)}")
    if NONE in words and len(words) > 1:
        raise BadExpression("--fail-on: none cannot be combined with other conditions")
    return words


def _suggestion(word: str) -> str:
    near = [code for code in WARNING_CODES if f"-{word}" in f"-{code}"]
    if near := near or difflib.get_close_matches(word, (*CONDITIONS, *WARNING_CODES), n=1):
        return f"did you mean {' or '.join(near)}?"
    return f"there are {', '.join(CONDITIONS)}, none, and the codes of warnings"


def exit_code(document: ClusterStatus, conditions: Sequence[str] | None) -> int:
    """Return 0 if healthy, 1 if degraded, 5 if partitioned."""
    state = document["cluster"]["state"]
    if state == "isolated":
        return EXIT_ISOLATED
    if is_discovering(document) and NONE not in (conditions or ()):
        return EXIT_DEGRADED  # an unlisted member may meet any condition
    if conditions is None:
        return 0 if state == "healthy" else EXIT_DEGRADED
    return EXIT_DEGRADED if any(_is_met(document, condition) for condition in conditions) else 0


def _is_met(document: ClusterStatus, condition: str) -> bool:
    warnings = document["warnings"]
    match condition:
        case "none":
            return False
        case "degraded" | "suspect" | "failed":
            return bool(figure(find(document, "cluster", "nodes", condition)))
        case "overcap":
            return any(_is_over_cap(rack) for rack in document["racks"])
        case "stale":
            return any(_is_stale(node) for node in document["nodes"])
        case "gpus":
            return bool(figure(find(document, "cluster", "gpus", "unhealthy")))
        case "views":
            return any(view.get("disagreements") for view in document.get("views", ()))
        case "warning":
            return any(warning["severity"] in ("warning", "critical") for warning in warnings)
        case "critical":
            return any(warning["severity"] == "critical" for warning in warnings)
        case code:
            return any(warning["code"] == code for warning in warnings)


def _is_over_cap(rack: RackStatus) -> bool:
    caps = rack["power"].get("cap_watts")
    budget = rack["power"].get("budget_watts")
    # A partial sum can prove that the budget is exceeded, but cannot serve as a limit.
    nodes_watts = figure(find(rack["power"].get("draw_watts"), "value"))
    pairs = (
        (nodes_watts, whole_figure(caps)),  # caps bound only the nodes
        (rack["power"]["total_draw_watts"]["value"], whole_figure(budget)),
        (figure(find(caps, "value")), whole_figure(budget)),
    )
    return any(value is not None and limit is not None and value > limit for value, limit in pairs)


def _is_stale(node: MemberStatus) -> bool:
    """Whether a live node's power reading is stale."""
    age = figure(find(node, "power", "draw_watts", "age_seconds"))
    is_live = node["state"] in PRESUMED_UP_STATES
    return is_live and age is not None and age > STALE_AFTER_SECONDS
