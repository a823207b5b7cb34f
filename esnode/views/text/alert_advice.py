"""What to do about an alert, including how to ignore it."""

from esnode.model.documents.cluster import Alert
from esnode.views.text.alerts import alert_place
from esnode.views.text.cluster_text import cell_text


def ignore_prompt(alert: Alert) -> str:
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


def ignore_advice(alert: Alert) -> str:
    """Return the way to ignore an alert, as running text; empty if there is none."""
    line = alert.get("ignore_line")
    return f"{ignore_prompt(alert)} `{cell_text(line)}`" if line else ignore_prompt(alert)


def full_advice(alert: Alert) -> str:
    """Return an alert's next step, followed by the way to ignore it."""
    return " ".join(filter(None, (alert["next_step"], ignore_advice(alert))))
