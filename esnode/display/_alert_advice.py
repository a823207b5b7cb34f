"""What to do about an alert, including how to ignore it."""

from esnode.display.alerts import alert_place
from esnode.display.cluster_text import cell_text
from esnode.readings.schemas.cluster import Alert


def ignore_prompt(alert: Alert) -> str:
    """Return the words that lead up to an alert's `ignore_line`."""
    return (
        "To ignore a false or accepted fault, put this line at the top of esnode.toml on "
        f"{alert_place(alert)}, and reload its agent (`systemctl reload esnode`, or SIGHUP):"
    )


def full_advice(alert: Alert) -> str:
    """Return an alert's next step, followed by the way to ignore it."""
    line = alert.get("ignore_line")
    advice = (alert["next_step"], line and f"{ignore_prompt(alert)} `{cell_text(line)}`")
    return " ".join(filter(None, advice))
