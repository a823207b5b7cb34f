"""`GET /v1/racks/ID/power` (`esnode.power_rack/1`), and a node's record of a temporary limit."""

from typing import NotRequired, TypedDict

from esnode.model.documents.cluster import FreezeStatus
from esnode.model.documents.limits import LimitRecord
from esnode.model.documents.meters import MeterTotal
from esnode.model.documents.power import DomainStatus, NodePowerStatus


class RackPowerStatus(TypedDict):
    """The budget of any rack or other domain, from its nodes' reports."""

    schema: str
    rack: str
    is_answered: bool
    rack_meter: MeterTotal | None
    is_governed: bool
    currencies: list[DomainStatus]
    """Empty without a budget, and until one of the rack's nodes answers."""
    freeze: NotRequired[FreezeStatus]


PowerDocument = NodePowerStatus | RackPowerStatus
"""Either document that lists power domains."""


class RecordedLimit(TypedDict):
    """`GET /v1/power/limits/ID` (`esnode.power_limit/1`)."""

    schema: str
    now_unix_seconds: float
    record: LimitRecord | None
