"""The words for a node's power control and for its devices' limits, shared by all views."""

from esnode.model.documents.power import DeviceStatus, NodePowerStatus
from esnode.model.power_states import NodePowerState
from esnode.power.mode import NOT_SET
from esnode.views.text.cluster_text import cell_text


def node_power_label(power: NodePowerStatus) -> str:
    """Return the state of a node's power control, in the words that a user is shown."""
    state = power["state"]
    gate = power["gate"]
    if state == NodePowerState.UNGOVERNED:
        return "no budget"
    if state != NodePowerState.ENFORCING or gate["is_open"]:
        return cell_text(state)
    # The grade counts a cap once it is read back; the gate also waits for the draw to settle.
    is_counted = all(domain["grade"] != "C" for domain in power["currencies"])
    return "settling" if is_counted and gate["reason"] == NOT_SET else "not enforcing"


def gate_text(power: NodePowerStatus) -> str:
    """Say whether power control lets jobs start."""
    if not power["gate"]["is_open"]:
        return f"no job starts, gate closed: {cell_text(power['gate']['reason'])}"
    # A parked node closes its gate once the tries to set its cap have failed.
    return "gate about to close" if power["state"] == NodePowerState.PARKED else "jobs may start"


def limit_author(device: DeviceStatus, *, has_budget: bool) -> str:
    """Name what set a device's limit."""
    if device.get("held_by") == "bmc":
        return "BMC"
    if device.get("set_by") != "esnode":
        return "other tool" if device.get("set_by") == "other" else cell_text(device.get("set_by"))
    source = device["limited_by"] or ("node cap" if has_budget else "esnode")
    return cell_text(source)


def limit_fault(device: DeviceStatus) -> str | None:
    """Say in one word if a device does not keep the limit that the agent wants."""
    if device.get("is_given_up"):
        return "contested"
    return "refusing" if device.get("is_refusing") else None
