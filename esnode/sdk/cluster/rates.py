"""Sets a cluster's prices and carbon intensity, by a record that also reaches absent nodes."""

from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from cluster.base.members import CURRENT_MEMBER_STATES
from esnode.base.inputs.errors import BadValue, shortened, shortened_list
from esnode.client import AgentRefused, AgentUnreachable
from esnode.config.cluster_rates import (
    CURRENCY,
    PRICES,
    RATE_KEYS,
    RateSettings,
    currency_of,
    parse_rate,
    taken_rates,
)
from esnode.federation.rate_records import (
    RateChanges,
    changed_rates,
    describe_changes,
    encode_rate_record,
    rates_in,
)
from esnode.model.documents.agent import AgentSettings
from esnode.model.routes.node import SETTINGS
from esnode.power.budgets.inventory import InventoryNode
from esnode.sdk.base.errors import InvalidRequest
from esnode.sdk.base.node_reader import NodeReader
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.session import Session

_CONCURRENT_READS = 16
_NAMES_MAX = 8


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class RatesPlan(Plan):
    """New rates for a cluster. Their arrival on the other nodes is not awaited."""

    changes: RateChanges
    """Empty if the cluster has these rates already."""

    def _execute(self, run: Run) -> bool:
        if self.changes:
            run.append("record", encode_rate_record(self.changes))
        return False


def plan_rates(session: Session, values: Mapping[str, float | str | None]) -> RatesPlan:
    """Plan new rates. The warnings name the nodes on which some would not apply."""
    wanted = _parsed(values)
    session.require_operator()
    present = rates_in(session.read_log().log.records)
    rates = changed_rates(present, wanted)
    _refuse_relabelling(present, rates, wanted)
    warnings = tuple(_exceptions(session, rates)) if rates else ()
    if rates == present:
        return RatesPlan(steps=(), warnings=warnings, changes={})
    changes = dict(wanted)
    # These travel together, so that no concurrent record can give a price another currency.
    money_keys = (*PRICES, CURRENCY)
    if any(key in wanted for key in money_keys):
        changes |= {key: rates.get(key) for key in money_keys}
    step = f"on every node: {describe_changes(wanted)}"
    return RatesPlan(steps=(step,), warnings=warnings, changes=changes)


def _parsed(values: Mapping[str, float | str | None]) -> RateChanges:
    if not values:
        raise InvalidRequest(f"name at least one of {', '.join(RATE_KEYS)}")
    changes: dict[str, float | str | None] = {}
    for key, value in values.items():
        if key not in RATE_KEYS:
            raise InvalidRequest(
                f"{shortened(key)!r} cannot be set for a cluster; only {', '.join(RATE_KEYS)} "
                "can. Change other keys on each node"
            )
        try:
            changes[key] = None if value is None else parse_rate(key, str(value))
        except BadValue as error:
            raise InvalidRequest(f"{key}: {shortened(str(value))!r} {error}") from None
    return changes


def _refuse_relabelling(present: RateSettings, rates: RateSettings, wanted: RateChanges) -> None:
    """Refuse a new currency for a price that the command does not state."""
    kept = [key for key in PRICES if key in rates and key not in wanted]
    if kept and currency_of(rates) != currency_of(present):
        prices = describe_changes({key: rates[key] for key in kept})
        raise InvalidRequest(
            f"the cluster has {prices} in {currency_of(present)}. To change its currency to "
            f"{currency_of(rates)}, set or unset each price in the same command"
        )


def _exceptions(session: Session, rates: RateSettings) -> Iterator[str]:
    nodes = [node for node in session.machines() if node.state in CURRENT_MEMBER_STATES]
    names_by_reason: dict[str, list[str]] = {}
    for node, settings in zip(nodes, _settings_of(session, nodes), strict=True):
        if reason := _why_not_applied(settings, rates):
            names_by_reason.setdefault(reason, []).append(node.name)
    for reason, names in names_by_reason.items():
        yield f"{shortened_list(sorted(names), _NAMES_MAX)}: {reason}"


def _settings_of(session: Session, nodes: Sequence[InventoryNode]) -> list[AgentSettings | None]:
    def read(node: InventoryNode) -> AgentSettings | None:
        try:
            return NodeReader(session.endpoint, session.endpoint, node)(SETTINGS)
        except AgentRefused, AgentUnreachable:
            return None

    with ThreadPoolExecutor(_CONCURRENT_READS) as pool:
        return list(pool.map(read, nodes))


def _why_not_applied(settings: AgentSettings | None, rates: RateSettings) -> str:
    if settings is None:
        return "no answer; the settings apply there from its return, unless it has its own"
    if "rates" not in settings:  # COMPAT(0.13)
        return "the agent is too old for a cluster's settings; they apply after its upgrade"
    own = settings["rates"]["own"]
    taken = taken_rates(rates, own)
    in_other_currency = [key for key in PRICES if key in rates.keys() - taken.keys() - own.keys()]
    if in_other_currency:
        return (
            f"its own currency is {currency_of(own)}, so it takes no price in "
            f"{currency_of(rates)}. Run `esnode config unset {' '.join(own)}` there, and reload "
            "its agent"
        )
    # Even an equal value would hide the next change.
    if keys := [key for key in rates if key in own]:
        return (
            f"its own settings override the cluster's. Run `esnode config unset {' '.join(keys)}` "
            "there, and reload its agent"
        )
    return ""
