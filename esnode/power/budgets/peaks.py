"""Validates a peak for a power domain's budget."""

from collections.abc import Sequence

from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.units import WATTS_MAX
from esnode.base.text import watts_text
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryNode

_USUAL_RATIO_MAX = 1.5
"""A peak above this multiple of the budget gets a note in the preview."""
_MARGIN_PPM_MIN = 30_000
"""Covers the debt that a node may run up before it reports that it exceeds its allowance."""


def check_peak_margin(rack: str, margin_ppm: int) -> None:
    """Refuse a margin that cannot absorb the brief overdraws under a peak."""
    if margin_ppm < _MARGIN_PPM_MIN:
        raise PowerCommandError(
            "a budget with a peak needs a margin of at least 3%, or a minute's mean draw can "
            f"exceed it. Use `esnode power margin set {rack} 3%`, or a budget without --peak"
        )


def check_peak_range(rack: str, budget_watts: int, peak_watts: int) -> None:
    """Refuse a peak that is invalid whatever the rack's state."""
    if not budget_watts < peak_watts <= WATTS_MAX:
        raise PowerCommandError(
            f"--peak {watts_text(peak_watts)} must be above the budget of "
            f"{watts_text(budget_watts)}, and at most {watts_text(WATTS_MAX)}",
            is_usage=True,
        )


def check_peak(
    rack: str,
    budget_watts: int,
    peak_watts: int,
    *,
    config: DomainConfig | None,
    machines: Sequence[InventoryNode],
) -> tuple[str, ...]:
    """Return the notes for the preview.

    Raises:
        PowerCommandError: the peak is invalid, or the margin is too small for a peak.
    """
    check_peak_range(rack, budget_watts, peak_watts)
    nodes = [
        node
        for node in machines
        if (node.rack == rack and node.is_reporting) or (config and node.node_id in config.holders)
    ]

    # The peak must suit the present margin and every margin that a pending change would set.
    if config is not None:
        pending = (change.margin_ppm for change in config.layout.pending.values())
        margins = [config.layout.margin_ppm, *(ppm for ppm in pending if ppm is not None)]
        check_peak_margin(rack, min(margins))
    notes = [
        f"caps may total {watts_text(peak_watts)}: the breaker and feed must be rated for "
        "that, because the draw can stay there while agents are down"
    ]
    if peak_watts > _USUAL_RATIO_MAX * budget_watts:
        notes.append(f"the peak is {peak_watts / budget_watts:.1f} times the budget; 1.25 is usual")
    if unmetered := [node.name for node in nodes if node.is_draw_estimated and not node.has_meter]:
        notes.append(
            f"no node or rack meter covers {', '.join(unmetered)}: there, the peak gains only "
            "while some GPUs pause or idle"
        )
    return tuple(notes)
