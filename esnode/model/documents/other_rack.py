"""The output of `power status RACK` for another rack or domain than the agent's own rack."""

from typing import TypedDict

from esnode.model.documents.cluster import FreezeStatus, Quantity
from esnode.model.documents.meters import MeterTotal
from esnode.model.documents.power import DomainStatus


class OtherRackPower(TypedDict, total=False):
    """The rack's totals in the cluster status, merged with its own document if that was read."""

    budget_watts: Quantity
    cap_watts: Quantity
    total_draw_watts: Quantity
    draw_watts: Quantity
    headroom_watts: Quantity
    grade: str | None
    is_answered: bool
    is_governed: bool
    rack_meter: MeterTotal | None
    currencies: list[DomainStatus]
    freeze: FreezeStatus


class OtherRack(TypedDict):
    """The row of a rack or domain in the cluster status, with all of that row's keys."""

    id: str
    power: OtherRackPower


class OtherRackStatus(TypedDict):
    """The whole output."""

    schema: str
    asked_rack: str
    rack: OtherRack
