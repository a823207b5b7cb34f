"""An operator who keeps changing slots, floors and margin during a chaos run."""

from typing import TYPE_CHECKING

from cluster.power.ledger.commands import ChangePrepared, Slot
from simulations.power.operator import DOMAIN_ID, FLOOR_WATTS
from simulations.power.site import Site

if TYPE_CHECKING:
    from cluster.base.ids import NodeId

POLL_SECONDS = 0.1
TIMEOUT_SECONDS = 30.0
PAUSE_SECONDS = (1.0, 8.0)
COST_RATIO_MAX = 0.3
"""All changes together take at most this part of the shared watts, so that budget cuts fit."""


class LayoutChanges:
    """Prepares one random change at a time, then commits it or cancels it after a timeout."""

    def __init__(self, site: Site, end_seconds: float) -> None:
        self._site = site
        self._end_seconds = end_seconds
        self._chance = site.world.chance("layout changes")
        self._acknowledged: dict[NodeId, tuple[str, ...]] = {}

    def schedule(self) -> None:
        """Start the next change after a pause."""
        if self._site.world.now < self._end_seconds:
            self._site.world.after(self._chance.uniform(*PAUSE_SECONDS), self._prepare)

    def _prepare(self) -> None:
        site = self._site
        change = self._choose()
        config = site.operator.rack_config
        spare = config.layout.applying(change).spare_watts(config.genesis.budget_watts)
        if spare < (1 - COST_RATIO_MAX) * site.dynamic_watts:
            self.schedule()
            return
        change_id = site.operator.prepare(change)
        site.publish()
        self._poll(change_id, change, min(self._end_seconds, site.world.now + TIMEOUT_SECONDS))

    def _choose(self) -> ChangePrepared:
        chance = self._chance
        operator = self._site.operator
        match chance.choice(("load", "load", "floor", "floor", "margin", "slot")):
            case "margin":
                return ChangePrepared(domain_id=DOMAIN_ID, margin_ppm=chance.randrange(50_000))
            case "load" if "pump" in operator.added_watts and chance.random() < 0.5:
                return ChangePrepared(domain_id=DOMAIN_ID, removed=("pump",))
            case "load":
                watts = chance.randrange(self._site.dynamic_watts // 5)
                slot = Slot(name="pump", floor_watts=watts, is_static=True)
            case "floor":
                watts = FLOOR_WATTS + chance.randrange(1000)
                slot = Slot(name=chance.choice(("u00", "u01")), floor_watts=watts)
            case _:
                slot = Slot(name=f"u{len(operator.slots):02}", floor_watts=FLOOR_WATTS)
        return ChangePrepared(domain_id=DOMAIN_ID, slots=(slot,))

    def _poll(self, change_id: str, change: ChangePrepared, deadline: float) -> None:
        site = self._site
        for node in site.living:
            if node.power is not None:
                self._acknowledged[node.node_id] = node.power.acknowledged
        is_ready = not site.operator.rack_config.waiting_for(change_id, self._acknowledged)
        if not is_ready and site.world.now < deadline:
            site.world.after(POLL_SECONDS, self._poll, change_id, change, deadline)
            return
        site.operator.finish(change_id, is_committed=is_ready)
        site.counts["changes committed" if is_ready else "changes cancelled"] += 1
        site.publish()
        for slot in change.slots:
            if is_ready and not slot.is_static and slot.name not in site.operator.slots:
                site.install(slot.name)
        self.schedule()
