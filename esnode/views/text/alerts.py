"""The place and the text of an alert."""

from esnode.model.documents.cluster import Alert
from esnode.views.text.cluster_text import cell_text
from esnode.views.text.sentences import sentence


def alert_place(alert: Alert) -> str:
    """Name the node, the rack or the cluster that an alert is about."""
    return alert["node"] or (f"rack {alert['rack']}" if alert["rack"] else "cluster")


def alert_text(alert: Alert) -> str:
    """Return an alert's message, with its subject unless the message names it."""
    message = cell_text(alert["message"])
    subject = alert["subject"]
    is_named = not subject or subject in message or message.startswith("GPU ")
    names = (subject, alert["node"], alert["rack"])
    return sentence(message, names) + ("" if is_named else f" ({cell_text(subject)})")
