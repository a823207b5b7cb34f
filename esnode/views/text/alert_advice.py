"""What to do about an alert, including how to ignore it."""

from collections.abc import Iterable

from esnode.base.inputs.ranges import range_list
from esnode.model.documents.cluster import Alert
from esnode.model.readings.ignoring.entries import entries_of_line, setting_line
from esnode.views.text.alerts import alert_place
from esnode.views.text.cluster_text import cell_text

_NAME_RUNS_MAX = 8
_LINES_MAX = 4


def shared_ignore_advice(alerts: Iterable[Alert]) -> list[tuple[str, str]]:
    """Say once how to ignore a list's alerts, as pairs of a prompt and a line of esnode.toml.

    A key can be set only once, so a node's line has the entries of all its alerts. The line is
    empty for the nodes that must be asked for it.
    """
    entries_by_place: dict[str, list[str]] = {}
    other_places = []
    for alert in alerts:
        if entries := entries_of_line(alert.get("ignore_line", "")):
            entries_by_place.setdefault(alert_place(alert), []).extend(entries)
        elif alert.get("can_be_ignored") or alert.get("ignore_line"):
            other_places.append(alert_place(alert))
    places_by_line: dict[str, list[str]] = {}
    for place, entries in entries_by_place.items():
        places_by_line.setdefault(cell_text(setting_line(entries)), []).append(place)

    groups = list(places_by_line.items())
    other_places += [place for _, places in groups[_LINES_MAX:] for place in places]
    advice = [(f"On {_places(places)}:", line) for line, places in groups[:_LINES_MAX]]
    if advice:
        head = (
            "To ignore a false or accepted fault, put its node's line at the top of esnode.toml, "
            "in place of an earlier one, and reload the agent (`systemctl reload esnode`, or "
            "SIGHUP). Leave out the entries of the faults that should still count."
        )
        advice.insert(0, (head, ""))
    if other_places:
        start = "For other faults" if advice else "To ignore a false or accepted fault"
        prompt = f"{start}, use the line that `esnode status` prints on {_places(other_places)}."
        advice.append((prompt, ""))
    return advice


def _places(places: Iterable[str]) -> str:
    return range_list(dict.fromkeys(map(cell_text, places)), _NAME_RUNS_MAX)


def _ignore_prompt(alert: Alert) -> str:
    """Return the words that lead up to an alert's `ignore_line`, or say where to find that line."""
    start = "To ignore a false or accepted fault"
    if alert.get("ignore_line"):
        return (
            f"{start}, put this line at the top of esnode.toml on {alert_place(alert)}, in place "
            "of an earlier one, and reload its agent (`systemctl reload esnode`, or SIGHUP):"
        )
    if alert.get("can_be_ignored"):
        return f"{start}, use the line that `esnode status` prints on {alert_place(alert)}."
    return ""


def _ignore_advice(alert: Alert) -> str:
    """Return the way to ignore an alert, as running text; empty if there is none."""
    line = alert.get("ignore_line")
    return f"{_ignore_prompt(alert)} `{cell_text(line)}`" if line else _ignore_prompt(alert)


def full_advice(alert: Alert) -> str:
    """Return an alert's next step, followed by the way to ignore it."""
    return " ".join(filter(None, (alert["next_step"], _ignore_advice(alert))))
