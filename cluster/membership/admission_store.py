"""Bounded storage for admission records.

A new node issues its own certificate from an operator's *invite*, which has a limited number of
uses. An *admission* is the record in which an existing member, the *signer*, admits that node, the
*subject*. A *chain* is a node's certificate with that of its invite or issuer.

An admission is stored only once the chains of both signer and subject are known, so invite uses
cannot be spent on nonexistent nodes. Until then it waits in a bounded buffer.
"""

from collections import Counter
from collections.abc import Mapping

from cluster.base.ids import ClusterId, NodeId
from cluster.base.signatures import Verifier
from cluster.identity.admission import AdmissionRecord, Admissions, SignedAdmission, check_admission
from cluster.identity.chains import NodeIdentity
from cluster.membership.record_store import RecordStore
from cluster.membership.records import Chain

WAITING_MAX = 1024
SAME_MAX = 4
"""Limit per signer, node and invite. A correct member signs again only after losing its disk."""

Chains = Mapping[NodeId, Mapping[bytes, tuple[Chain, NodeIdentity]]]
"""Validated chains by node and chain hash."""


class AdmissionStore:
    """Verifies and stores admission records."""

    def __init__(
        self,
        *,
        cluster_id: ClusterId,
        chains: Chains,
        record_store: RecordStore,
        verifier: Verifier,
    ) -> None:
        self._cluster_id = cluster_id
        self._chains = chains
        self._record_store = record_store
        self._verifier = verifier
        self._admissions = Admissions()
        self._unmerged: list[SignedAdmission] = []
        self._waiting: dict[bytes, SignedAdmission] = {}
        self._duplicate_counts: Counter[tuple[int, NodeId, NodeId]] = Counter()

    def add(self, admission: SignedAdmission, encoded: bytes) -> bool:
        """Store a valid admission, or buffer it if a chain is missing; return whether stored."""
        record = admission.record
        admitter_chains = self._chains.get(record.admitted_by)
        if not admitter_chains or not self._is_subject_known(record):
            if len(self._waiting) >= WAITING_MAX:
                self._waiting.pop(next(iter(self._waiting)))  # the oldest
            self._waiting[encoded] = admission
            return False
        key = (record.invite_serial, record.node_id, record.admitted_by)
        if self._duplicate_counts[key] >= SAME_MAX:
            return False
        if not self._is_signed(admission, admitter_chains):
            return False
        self._duplicate_counts[key] += 1
        self._unmerged.append(admission)
        self._record_store.add_admission(record.node_id, record.admitted_by, encoded)
        return True

    def vouches(self, admission: SignedAdmission, identity: NodeIdentity) -> bool:
        """Whether this admission is for `identity` and is signed by a known node."""
        record = admission.record
        if (record.node_id, record.invite_serial) != (identity.node_id, identity.rights.serial):
            return False
        admitter_chains = self._chains.get(record.admitted_by)
        return admitter_chains is not None and self._is_signed(admission, admitter_chains)

    def retry_waiting(self) -> list[SignedAdmission]:
        """Retry buffered admissions and return those now stored."""
        waiting = self._waiting
        self._waiting = {}
        return [
            admission
            for encoded, admission in waiting.items()
            if not self._record_store.has(encoded) and self.add(admission, encoded)
        ]

    def all(self) -> Admissions:
        """Return all stored admissions."""
        if self._unmerged:
            self._admissions = self._admissions.merge(self._unmerged)
            self._unmerged.clear()
        return self._admissions

    def _is_signed(
        self,
        admission: SignedAdmission,
        admitter_chains: Mapping[bytes, tuple[Chain, NodeIdentity]],
    ) -> bool:
        # All chains of a node certify the same key.
        _, identity = next(iter(admitter_chains.values()))
        refused = check_admission(
            admission,
            cluster_id=self._cluster_id,
            public_key=identity.public_key,
            verifier=self._verifier,
        )
        return refused is None

    def _is_subject_known(self, record: AdmissionRecord) -> bool:
        chains = self._chains.get(record.node_id)
        return chains is not None and any(
            identity.rights.serial == record.invite_serial for _, identity in chains.values()
        )
