"""Persists the last budget that each member has confirmed.

Without it, a member that stays off after an outage would count at the highest budget ever signed.
A missing, damaged or outdated file only lowers this node's cap.

An operator can lower a budget while a member is unreachable. The other members must then assume
that it still uses the last budget that it *confirmed*, and lower their own caps to make up for it.
Budgets are identified by their sequence numbers.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.base.files import atomic_write
from cluster.base.ids import NodeId
from cluster.power.confirmed import Confirmations
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.units import PowerDomainId
from esnode.power.report.status import RowFact

_FILE = "confirmed-budgets.json"
_FORMAT = 1


class _Document(msgspec.Struct, kw_only=True):
    format: int
    sequences: dict[str, dict[str, int]]
    """By the digest of a domain's genesis, and by node ID."""


class ConfirmationStore:
    """The confirmations of this node's domains."""

    def __init__(self) -> None:
        self._sequences: dict[str, dict[str, int]] = {}
        self._saved = self._sequences

    def load(self, folder: Path) -> None:
        """Read the file. Blocks."""
        with suppress(OSError, msgspec.DecodeError, UnicodeDecodeError):
            document = msgspec.json.decode((folder / _FILE).read_bytes(), type=_Document)
            if document.format == _FORMAT:
                self._sequences = document.sequences
                self._saved = document.sequences

    def of(self, configs: Iterable[DomainConfig]) -> Confirmations:
        """Return the confirmations in these domains."""
        return {config.domain_id: self._of_domain(config) for config in configs}

    def _of_domain(self, config: DomainConfig) -> dict[NodeId, int]:
        stored = self._sequences.get(config.genesis.digest.hex(), {})
        nodes = (*config.holders, *config.retired_nodes)
        return {node_id: stored[node_id.hex()] for node_id in nodes if node_id.hex() in stored}

    def update(
        self, configs: Iterable[DomainConfig], rows: Mapping[tuple[PowerDomainId, NodeId], RowFact]
    ) -> bool:
        """Take the members' latest reports; return whether the file is outdated."""
        sequences = {}
        for config in configs:
            known = self._of_domain(config)
            for node_id in config.holders:
                if fact := rows.get((config.domain_id, node_id)):
                    known[node_id] = fact.row.version.sequence
            by_name = {node_id.hex(): sequence for node_id, sequence in known.items()}
            sequences[config.genesis.digest.hex()] = by_name
        self._sequences = sequences or self._sequences
        return self._sequences != self._saved

    def save(self, folder: Path) -> None:
        """Write the file. Blocks. The gate's writer reports disk errors."""
        document = _Document(format=_FORMAT, sequences=self._sequences)
        with suppress(OSError):
            atomic_write(folder / _FILE, msgspec.json.encode(document), fsync=True)
            self._saved = document.sequences
