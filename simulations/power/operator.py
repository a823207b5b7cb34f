"""Simulated operator log: genesis, budgets, joins and retirements, with dummy signatures."""

import hashlib
from collections.abc import Mapping

from cluster.base.ids import ClusterId, NodeId, OperatorId, RackId
from cluster.identity.limit_records import LimitAdded, Period, TemporaryLimit
from cluster.identity.operator_records import OpaqueCommand, OperatorRecord, SignedRecord, log_root
from cluster.power.ledger.commands import (
    MILLION,
    BudgetSet,
    ChangeFinished,
    ChangePrepared,
    GenesisCommand,
    JoinCommand,
    PowerCommand,
    RetireCommand,
    Slot,
    encode_power_command,
)
from cluster.power.ledger.domain_config import DomainConfig, read_domain_configs
from cluster.power.limit_schedule import RackLimit
from cluster.power.units import SHARES_TOTAL, Epoch, PowerDomainId

CLUSTER = ClusterId(bytes(16))
_OPERATOR = OperatorId(b"o" * 16)
DOMAIN_ID = PowerDomainId("rack:r00")
FEED = PowerDomainId("feed-b:r00")
"""The optional second power feed; `DOMAIN_ID` is the first."""
FLOOR_WATTS = 2000
"""Covers idle, boot and minimum-limit draw. Reserved for every slot and never traded."""


def floor_offset_watts(config: DomainConfig, node_id: NodeId) -> int:
    """A node's floor relative to `FLOOR_WATTS`, the zero point of simulated machines."""
    floors = (slot.floor_watts for slot in config.slots if slot.node_id == node_id)
    return next(floors, FLOOR_WATTS) - FLOOR_WATTS


def _largest_since(budgets: Mapping[int, int], sequence: int) -> int:
    first = max(at for at in budgets if at <= sequence)
    return max(watts for at, watts in budgets.items() if at >= first)


class SimulatedOperator:
    """An operator log. A node that has received N records applies `domain_configs(N)`.

    Each command appends a record in the real encoding. The class also tracks the budgets, floors
    and loads by itself, so that `room_watts` and the `largest_*` methods give the checkers bounds
    that do not come from the code under test.
    """

    def __init__(
        self,
        budget_watts: int,
        slots: Mapping[str, NodeId | None],
        *,
        static_watts: int = 0,
        feed_watts: int | None = None,
        floor_watts: int = FLOOR_WATTS,
        margin_ppm: int = 0,
    ) -> None:
        """Create the rack's power domain, and a second one if `feed_watts` is set.

        `static_watts` is reserved for a machine that cannot be capped.
        """
        self.records: list[SignedRecord] = []
        self._domain_configs: dict[
            tuple[int, int | None], Mapping[PowerDomainId, DomainConfig]
        ] = {}
        self.slots = dict(slots)
        # Independent state for the checkers, which must not rely on the code under test.
        self.added_watts: dict[str, int] = {}
        """Static loads and idle machines plugged in since genesis, by slot."""
        self.floor_offsets: dict[str, int] = {}
        """Committed floors relative to `FLOOR_WATTS`, by slot."""
        self._margin_ppm = margin_ppm
        self._budgets = {0: budget_watts}
        """What the caps may total, by sequence number."""
        self._continuous = {0: budget_watts}
        holders = [node_id for node_id in slots.values() if node_id is not None]
        equal_shares, remainder = divmod(SHARES_TOTAL, len(holders))
        static = Slot(name="static", floor_watts=static_watts, is_static=True)
        self.floors_watts = floor_watts * len(slots) + static_watts
        budgets = {DOMAIN_ID: budget_watts}
        if feed_watts is not None:
            budgets[FEED] = feed_watts
        for domain_id, watts in budgets.items():
            genesis = GenesisCommand(
                domain_id=domain_id,
                budget_watts=watts,
                margin_ppm=margin_ppm,
                slots=(
                    *(
                        Slot(name=name, floor_watts=floor_watts, node_id=node_id)
                        for name, node_id in slots.items()
                    ),
                    *((static,) if static_watts else ()),
                ),
                shares=tuple(
                    (node_id, equal_shares + (1 if at < remainder else 0))
                    for at, node_id in enumerate(holders)
                ),
            )
            self._sign(genesis)

    @property
    def count(self) -> int:
        """The number of records."""
        return len(self.records)

    @property
    def has_peak(self) -> bool:
        """Whether any budget had a peak."""
        return self._budgets != self._continuous

    @property
    def rack_config(self) -> DomainConfig:
        """The rack's latest domain configuration."""
        return self.domain_config(DOMAIN_ID)

    def domain_config(self, domain_id: PowerDomainId) -> DomainConfig:
        """Return the latest configuration of a power domain."""
        return self.domain_configs(self.count)[domain_id]

    def domain_configs(
        self, count: int, without: int | None = None
    ) -> Mapping[PowerDomainId, DomainConfig]:
        """Return the configurations after `count` records, skipping index `without`."""
        key = (count, without)
        if key not in self._domain_configs:
            received = [record for at, record in enumerate(self.records[:count]) if at != without]
            self._domain_configs[key] = read_domain_configs(received)
        return self._domain_configs[key]

    def set_budget(
        self, budget_watts: int, domain_id: PowerDomainId = DOMAIN_ID, peak_watts: int | None = None
    ) -> None:
        """Sign another budget."""
        self._sign(BudgetSet(domain_id=domain_id, budget_watts=budget_watts, peak_watts=peak_watts))
        if domain_id == DOMAIN_ID:
            sequence = self.records[-1].record.sequence
            self._budgets[sequence] = peak_watts or budget_watts
            self._continuous[sequence] = budget_watts

    def prepare(self, change: ChangePrepared) -> str:
        """Sign the first phase of a layout change and return its ID."""
        self._sign(change)
        return list(self.rack_config.layout.pending)[-1]

    def finish(self, change_id: str, *, is_committed: bool) -> None:
        """Commit or cancel a change. New loads are plugged in at the instant of the commit."""
        change = self.rack_config.layout.pending[change_id]
        self._sign(
            ChangeFinished(domain_id=DOMAIN_ID, change_id=change_id, is_committed=is_committed)
        )
        if not is_committed:
            return
        for name in change.removed:
            del self.added_watts[name]
        for slot in change.slots:
            if slot.name in self.slots:
                self.floor_offsets[slot.name] = slot.floor_watts - FLOOR_WATTS
            else:
                self.added_watts[slot.name] = slot.floor_watts
        if change.margin_ppm is not None:
            self._margin_ppm = change.margin_ppm

    def largest_budget_watts(self, sequence: int = 0) -> int:
        """The largest budget that has applied since this record."""
        return _largest_since(self._budgets, sequence)

    def largest_continuous_watts(self, sequence: int) -> int:
        """Like `largest_budget_watts`, ignoring peaks."""
        return _largest_since(self._continuous, sequence)

    def room_watts(self, sequence: int) -> int:
        """Return the budget left for machines after the committed margin and loads."""
        usable = self.largest_budget_watts(sequence) * (MILLION - self._margin_ppm) // MILLION
        return usable - self.floors_watts - sum(self.added_watts.values())

    def set_two_budgets(self, first_watts: int, second_watts: int) -> None:
        """Sign two concurrent budgets, forking the log."""
        self.set_budget(first_watts)
        self._sign(BudgetSet(domain_id=DOMAIN_ID, budget_watts=second_watts), behind=-2)

    def settle(self, budget_watts: int) -> None:
        """Resolve the fork with a budget that supersedes both branches."""
        ends = tuple(record.hash for record in self.records[-2:])
        self._sign(BudgetSet(domain_id=DOMAIN_ID, budget_watts=budget_watts, settles=ends))

    def join(self, node_id: NodeId, slot: str, epoch: Epoch) -> None:
        """Assign a node to a slot."""
        self._sign(JoinCommand(domain_id=DOMAIN_ID, node_id=node_id, slot=slot, epoch=epoch))

    def retire(
        self, epoch: Epoch, gone: NodeId, newcomer: tuple[NodeId, str] | None
    ) -> RetireCommand:
        """Retire a powered-off node, extending any pending retirement at the next rank."""
        open_records = self.rack_config.closings_of(epoch)
        added = () if newcomer is None else (newcomer,)
        if open_records:
            last = open_records[-1]
            record = RetireCommand(
                domain_id=DOMAIN_ID,
                epoch=epoch,
                rank=last.rank + 1,
                members=last.members,
                retired=tuple(
                    node_id for node_id in (*last.retired, gone) if node_id in last.members
                ),
                added=(*(addition for addition in last.added if addition[0] != gone), *added),
                evidence="powered off",
            )
        else:
            record = RetireCommand(
                domain_id=DOMAIN_ID,
                epoch=epoch,
                rank=0,
                members=self.rack_config.members_of(epoch),
                retired=(gone,),
                added=added,
                evidence="powered off",
            )
        self._sign(record)
        return record

    def _sign(self, command: PowerCommand, *, behind: int = -1) -> None:
        kind, body = encode_power_command(command)
        before = self.records[behind].record.sequence if self.records else 0
        record = OperatorRecord(
            cluster_id=CLUSTER,
            sequence=before + 1,
            previous=self.records[behind].hash if self.records else log_root(CLUSTER),
            statement=OpaqueCommand(kind=kind, body=body),
            signed_by=_OPERATOR,
            written_unix_seconds=0,
        )
        payload = b"decree %d " % len(self.records) + body
        self.records.append(SignedRecord(record=record, payload=payload, signature=bytes(64)))


def rack_limit(
    watts: int, period: Period, now: float, *, ramp_seconds: int = 0, is_mean: bool = False
) -> RackLimit:
    """Return a limit for the simulated rack, signed now."""
    terms = LimitAdded(
        rack_watts=((RackId("r00"), watts),),
        periods=(period,),
        ramp_seconds=ramp_seconds,
        is_mean=is_mean,
    )
    limit = TemporaryLimit(
        hash=hashlib.sha256(repr(terms).encode()).digest(),
        terms=terms,
        signed_by=OperatorId(bytes(16)),
        operator_name="utility",
        written_unix_seconds=int(now),
    )
    return RackLimit(limit=limit, watts=watts)
