"""Loads the node's ledgers for a governor, after completing resets and readmissions.

The *governor* is the task that trades and enforces them. A missing ledger must not be replaced by a
new one if it held shares, because those may have been given to a peer since. The *genesis*, a
domain's first budget record, shows which nodes were given shares.

Two events do replace a ledger: an operator's *reset* of the domain, and a *readmission*, in which
the node joins a domain that it had left.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from cluster.power.ledger.state import LedgerState
from cluster.power.units import PowerDomainId
from esnode.power.enforce.boot_records import (
    has_budget_limits,
)
from esnode.power.node.dependencies import PowerDependencies
from esnode.power.rack.reset import ResetTokens

if TYPE_CHECKING:
    from cluster.node.host import ClusterHost
    from esnode.power.rack.offline import OfflineHost


class LedgerLoader:
    """Reads the ledgers, and notices those that should exist but do not."""

    def __init__(self, deps: PowerDependencies, tokens: ResetTokens) -> None:
        self._deps = deps
        self._tokens = tokens
        self._founded: frozenset[PowerDomainId] = frozenset()
        """The domains whose ledger must exist, because their genesis gave this node shares."""

    def expect_founded(self, host: ClusterHost) -> None:
        """Expect a ledger of each domain in which the log on disk gave this node shares."""
        local_id = host.keys.identity.node_id
        self._founded = frozenset(
            domain_id
            for domain_id, config in self._deps.rack_state.domain_configs.items()
            if any(node_id == local_id and shares for node_id, shares in config.genesis.shares)
        )

    async def load(
        self, host: ClusterHost | OfflineHost, domain_id: PowerDomainId, *, is_folder_intact: bool
    ) -> tuple[Mapping[PowerDomainId, LedgerState], bool]:
        """Return the ledgers in use, and whether one was lost. Raises `LedgerUnusable`."""
        rack_state = self._deps.rack_state
        while True:
            states, is_lost = await self._read_ledgers(host, domain_id, is_folder_intact)
            # Load again after each replaced ledger, until nothing more changes.
            if await self._complete_resets(states):
                continue
            rack_state.read_domain_configs(host, domain_id)
            if not await self._replace_void_ledgers(states):
                break
        self._founded = frozenset()  # from now on, a missing log may belong to a new domain
        in_use = {key: state for key, state in states.items() if key not in rack_state.removed}
        return in_use, is_lost

    async def _read_ledgers(
        self, host: ClusterHost | OfflineHost, domain_id: PowerDomainId, is_folder_intact: bool
    ) -> tuple[Mapping[PowerDomainId, LedgerState], bool]:
        """Read the ledgers from disk. Return those that were started, and whether one was lost."""
        store = self._deps.ledger_store
        founded = self._founded
        if is_folder_intact:
            # A node that only observed, or could set no limit, has yet to create these ledgers.
            # One that it did create has left a marker.
            has_governed = await store.in_thread(has_budget_limits, store.folder)
            founded &= {domain_id} if has_governed else set()
        ledgers = await store.in_thread(store.load, host.keys.identity.node_id, domain_id, founded)
        self._deps.record(ledger_error="")
        for note in ledgers.notes:
            self._deps.alarm(note)
        # Skip ledgers that were never started.
        initialized = {
            power_domain_id: state
            for power_domain_id, state in ledgers.ledgers.items()
            if state.incarnation
        }
        return initialized, ledgers.is_lost

    async def _complete_resets(self, states: Mapping[PowerDomainId, LedgerState]) -> bool:
        """Replace the ledgers whose reset is complete, and return whether there were any."""
        store = self._deps.ledger_store
        tokens = self._tokens
        due = list(filter(tokens.is_due, self._deps.rack_state.domain_configs.values()))
        for config in due:
            if state := tokens.redeem(config, states.get(config.domain_id)):
                await store.in_thread(store.replace, state)
        return bool(due)

    async def _replace_void_ledgers(self, states: Mapping[PowerDomainId, LedgerState]) -> bool:
        """Empty the ledgers from before this node left a domain; return whether there were any."""
        store = self._deps.ledger_store
        void = [
            LedgerState(node_id=old.node_id, domain_id=domain_id, incarnation=old.incarnation)
            for domain_id, epoch in self._deps.rack_state.readmitted.items()
            if (old := states.get(domain_id)) and old.epoch and old.epoch < epoch
        ]
        for state in void:
            await store.in_thread(store.replace, state)
        return bool(void)
