"""Describes an incident: a slowdown that root-cause analysis has explained."""

from esnode.base.text import duration
from esnode.base.times import utc_text
from esnode.model.documents.aiops import NodeIncident
from esnode.views.text.events import cause_text
from esnode.views.text.text import at_width, sanitize_document


def format_incident(incident: NodeIncident, width: int | None) -> str:
    """Format an incident with its ranked causes, wrapped to `width` unless that is None."""
    incident = sanitize_document(incident)
    start_ms = incident["timestamp_ms"]
    end_ms = incident["ended_ms"]
    state = "ongoing" if end_ms is None else f"lasted {duration((end_ms - start_ms) / 1000)}"
    gpus = ",".join(map(str, incident["gpu_indices"] or incident["gpus"]))
    job = f"  {incident['jobs'][0]}" if incident["jobs"] else ""
    lines = [
        f"{utc_text(start_ms / 1000)}  {incident['node']}  GPU {gpus}{job}  ({state})",
        f"  Symptom: {incident['symptom']}",
    ]
    for index, cause in enumerate(incident["causes"], 1):
        lines.append(
            f"  {index}. {cause_text(cause['cause'])} ({cause['confidence']:.2f}): "
            f"{cause['evidence']}"
        )
        lines.append(f"     Next: {cause['next_step']}")
    return at_width("\n".join(lines), width, indent=5)
