"""Roster: who is in, by the papers that one node has seen. Pure; the page to read after `swim`.

Gossip asks it whose signatures count and knows no certificate; it knows no datagram. It gathers
papers (chains, admissions, operators' records) in whatever order they come, and what it concludes
is a function of the set alone (`settlement`, `operator_log`), so members that have the same papers
agree. The rules:

1. A node is in while one of its chains holds, an admission by that chain's invite stands, and no
   operator has withdrawn it. Of several such chains that one counts which the node itself names in
   gossip: whoever has its invite can sign others for its key. Of a silent one the newest counts.
2. An admission counts once the chain that it is about and the admitting member's own are known: so
   papers about a node always travel with those of whoever admitted it, up to a founder (`give`).
3. Nothing is forgotten: a chain that is out keeps its node from being admitted as a stranger.

Whatever changes is told as `Learned`. Invites are judged by wall time, which is handed in.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.signatures import RememberingVerifier, Signer, Verifier
from cluster.base.structs import dataclass
from cluster.gossip.members import Introduction
from cluster.identity.admission import AdmissionRecord, SignedAdmission, sign_admissions
from cluster.identity.admission_rules import Settlement, settle
from cluster.identity.batch_admission import decide_admissions, record_admission, take_turns
from cluster.identity.certificate_selection import standing_identities
from cluster.identity.chains import NodeIdentity, TrustedAuthority
from cluster.identity.operator_log import CertificateReader, OperatorLog, gather, read_log
from cluster.identity.operator_records import SignedRecord
from cluster.identity.refusals import Refused
from cluster.membership.admission_store import Countersigned
from cluster.membership.certificate_store import JudgeChain, Shown, ShownChains
from cluster.membership.record_store import Dossiers
from cluster.membership.records import Chain, Paper, encode_paper
from cluster.membership.roster_delta import NOTHING, Learned, introduce

_LOST = "its admission does not stand any more; an operator can approve it"
"""Two sides of a cut let in more than an invite was for: the later ones are out on both."""


@dataclass(slots=True)
class _Change:
    papers: list[Paper] = field(default_factory=list)
    is_log_new: bool = False


class Roster:
    """The papers of one node of one cluster."""

    def __init__(
        self,
        *,
        authority: TrustedAuthority,
        own: NodeIdentity,
        signer: Signer,
        verifier: Verifier,
        judge_chain: JudgeChain,
        read_certificate: CertificateReader,
    ) -> None:
        self._authority = authority
        self._own = own
        self._signer = signer
        self._verifier = RememberingVerifier(verifier)
        self._judge_chain = judge_chain
        self._read_certificate = read_certificate
        self._dossiers = Dossiers()
        self._shown = ShownChains(judge_chain)
        self._chains = self._shown.by_node
        self._admissions = Countersigned(
            cluster_id=authority.cluster_id,
            chains=self._chains,
            dossiers=self._dossiers,
            verifier=self._verifier,
        )
        self._records: tuple[SignedRecord, ...] = ()
        self._standing: dict[NodeId, tuple[Shown, ...]] = {}
        """Those by which each is in, the newest first."""
        self._out: dict[NodeId, str] = {}
        self._alarmed: dict[str, None] = {}
        self._weighed: tuple[object, ...] = ()
        """What the settlement was made of."""
        self.log = OperatorLog()
        self.settlement = Settlement()
        self.chain_named_by: Callable[[NodeId], bytes] = lambda _node_id: b""
        """By the hash, as gossip has heard it from the node itself."""

    # -- questions --------------------------------------------------------------------------------

    def identity_of(self, node_id: NodeId) -> NodeIdentity | None:
        """Who a node that is in is, by its certificate."""
        standing = self._standing.get(node_id)
        return None if standing is None else self._choose(node_id, standing)

    def identity_by(self, chain: Chain) -> NodeIdentity | None:
        """Whose chain this is, if that node is in and this chain holds, the newest or not."""
        identity = self._shown.identity_by(chain)
        if identity is None or identity.node_id not in self._standing:
            return None
        standing, _ = self._standing_of(identity.node_id)
        return identity if any(one == identity for _, one in standing) else None

    def identities(self) -> Mapping[NodeId, NodeIdentity]:
        """Everybody who is in, by id."""
        return {node_id: self._choose(node_id, held) for node_id, held in self._standing.items()}

    def waiting(self) -> tuple[NodeIdentity, ...]:
        """Who has shown a chain whose invite needs an operator's word, and has not had it."""
        return tuple(
            identity
            for node_id, chains in self._chains.items()
            if node_id not in self._standing and node_id not in self._out
            for _, identity in chains.values()
            if identity.rights.terms.needs_approval
        )

    def withdrawals(self) -> Mapping[NodeId, str]:
        """Who is out because an operator said so, and why."""
        return dict(self._out)

    def standing_alarms(self) -> tuple[str, ...]:
        """What operators should look at, until it is mended."""
        forks = (fork.line for fork in self.log.forks)
        flagged = (one.refused.line for one in self.settlement.flagged)
        return tuple(dict.fromkeys((*forks, *flagged)))

    @property
    def is_own_in(self) -> bool:
        """Whether this node itself has been let in, as far as it knows."""
        return self._own.node_id in self._standing

    @property
    def is_own_accepted(self) -> bool:
        """The same by the certificate that it has now: nobody knows a renewed one yet."""
        node_id = self._own.node_id
        standing = self._standing_of(node_id)[0] if node_id in self._chains else ()
        return any(identity == self._own for _, identity in standing)

    def may_come(self, chain: Chain, *, now_unix_seconds: int) -> bool:
        """Whether somebody who is not in would be let in by this chain.

        Raises:
            Malformed: it is none.
        """
        judged = self._judge_chain(chain)
        if isinstance(judged, Refused) or self.identity_by(chain) is not None:
            return False
        return bool(self._decide([judged], now_unix_seconds)[0])

    def judge_record(self, record: SignedRecord) -> Refused | None:
        """Why an operator's record does not stand beside those that are known."""
        log = self._read_with(record)
        return next((why for one, why in log.refused if one.hash == record.hash), None)

    def introductions(self) -> tuple[Introduction, ...]:
        """Everybody who is in, for gossip."""
        return tuple(introduce(standing[0][1]) for standing in self._standing.values())

    def marks(self) -> tuple[bytes, ...]:
        """What this node has."""
        return self._dossiers.marks()

    @property
    def dossiers(self) -> Dossiers:
        """The papers as they came."""
        return self._dossiers

    def give(self, node_ids: Iterable[NodeId], marks: Iterable[bytes] = ()) -> tuple[bytes, ...]:
        """Papers for somebody who has those of `marks`: of these nodes, or all if none is named.

        Operators' records are always among them, first, since they may say whom not to believe.
        """
        has = tuple(marks)
        return (*self.give_records(has), *self._dossiers.about(node_ids, has))

    def give_records(self, marks: Iterable[bytes] = ()) -> tuple[bytes, ...]:
        """Operators' records alone: also for a node that they have withdrawn, so that it knows."""
        return self._dossiers.records(marks)

    def own_papers(self) -> tuple[bytes, ...]:
        """What proves this node to somebody who has never heard of it; its own come first."""
        return self._dossiers.about((self._own.node_id,))

    # -- requests ---------------------------------------------------------------------------------

    def learn(self, papers: Iterable[Paper], *, are_welcome: bool = False) -> Learned:
        """Papers from a peer, from disk, or from this machine's operator.

        `are_welcome` for chains of nodes that stand at the door, and will be let in.
        """
        change = _Change()
        encoded = {encode_paper(one): one for one in papers}
        new = {key: one for key, one in encoded.items() if not self._dossiers.has(key)}
        # Admissions count once the chains are known that they are about.
        admissions = {k: one for k, one in new.items() if isinstance(one, SignedAdmission)}
        for key, paper in new.items():
            if isinstance(paper, Chain) and self._take_chain(
                paper, key, admissions.values(), is_welcome=are_welcome
            ):
                change.papers.append(paper)
        for key, admission in admissions.items():
            if self._admissions.take(admission, key):
                change.papers.append(admission)
        change.papers.extend(self._admissions.take_waiting())
        records = self._take_records([one for one in new.values() if isinstance(one, SignedRecord)])
        change.papers.extend(records)
        change.is_log_new = bool(records)
        return self._conclude(change)

    def welcome(
        self, chains: Iterable[Chain], *, now_unix_seconds: int
    ) -> tuple[Learned, dict[Chain, Refused]]:
        """Some show these chains: let in who may come, all countersigned at once; who may not.

        Raises:
            Malformed: one of them is no chain.
        """
        judged = {one: self._judge_chain(one) for one in chains if self.identity_by(one) is None}
        refused = {one: who for one, who in judged.items() if isinstance(who, Refused)}
        able = {one: who for one, who in judged.items() if not isinstance(who, Refused)}
        learned = NOTHING
        for together in take_turns(able):
            records, unwelcome = self._decide(together.values(), now_unix_seconds)
            outside = {one: unwelcome[who] for one, who in together.items() if who in unwelcome}
            refused |= outside
            learned = learned.joined(self.learn(outside))
            welcome = [one for one in together if one not in outside]
            learned = learned.joined(self.learn(welcome, are_welcome=True))
            learned = learned.joined(self.learn(sign_admissions(records, self._signer)))
        return learned, refused

    def found(self, *, now_unix_seconds: int) -> Learned:
        """Admit this node itself, where its invite allows that: a cluster's first one."""
        if self.is_own_in or not self._own.rights.terms.may_found:
            return NOTHING
        record = record_admission(
            self._own, 1, admitted_by=self._own.node_id, now_unix_seconds=now_unix_seconds
        )
        return self.learn(sign_admissions([record], self._signer))

    # -- machinery --------------------------------------------------------------------------------

    def _decide(
        self, newcomers: Iterable[NodeIdentity], now_unix_seconds: int
    ) -> tuple[list[AdmissionRecord], dict[NodeIdentity, Refused]]:
        return decide_admissions(
            newcomers,
            self.settlement,
            self.log,
            admitted_by=self._own.node_id,
            now_unix_seconds=now_unix_seconds,
        )

    def _take_chain(
        self,
        chain: Chain,
        encoded: bytes,
        beside: Collection[SignedAdmission],
        *,
        is_welcome: bool,
    ) -> bool:
        """Keep one, if it holds and there is room; `beside` came with it."""
        identity = self._shown.take(
            chain,
            known_as=self.identity_of,
            is_vouched=lambda who: (
                is_welcome
                or any(
                    one.record.admitted_by in self._standing and self._admissions.vouches(one, who)
                    for one in beside
                )
            ),
        )
        if identity is not None:
            self._dossiers.keep_chain(identity.node_id, encoded)
        return identity is not None

    def _take_records(self, records: Sequence[SignedRecord]) -> list[SignedRecord]:
        """Keep those that stand. The log is read once for all whose content is new."""
        fresh: dict[bytes, SignedRecord] = {}
        known = {one.hash for one in self._records}
        for one in records:
            if one.hash not in known:
                fresh.setdefault(one.hash, one)
        taken: list[SignedRecord] = []
        if len(fresh) > 1:
            dropped = self._read((*self._records, *fresh.values())).dropped
            taken = [one for one in fresh.values() if one.hash not in dropped]
            self._records = gather(self._records, taken)
            for one in taken:
                self._dossiers.keep_record(encode_paper(one))
        rest = (one for one in records if not self._dossiers.has(encode_paper(one)))
        return [*taken, *(one for one in rest if self._take_record(one))]

    def _take_record(self, record: SignedRecord) -> bool:
        """A record is kept if it stands, waits or links; another one may be offered again."""
        held = next((one for one in self._records if one.hash == record.hash), None)
        if held is not None and held.signature <= record.signature:
            return False  # `gather` would not keep it either
        if record.hash in self._read_with(record).dropped:
            return False
        self._records = gather(self._records, [record])
        self._dossiers.keep_record(encode_paper(record))
        return True

    def _read_with(self, record: SignedRecord) -> OperatorLog:
        # It is this signature that is judged, not that of the same record as it is held.
        return self._read((*(one for one in self._records if one.hash != record.hash), record))

    def _read(self, records: Iterable[SignedRecord]) -> OperatorLog:
        return read_log(
            records,
            self._authority,
            verifier=self._verifier,
            read_certificate=self._read_certificate,
        )

    def _conclude(self, change: _Change) -> Learned:
        if not change.papers:
            return NOTHING
        records: tuple[SignedRecord, ...] = ()
        if change.is_log_new:
            known = {one.hash for one in (*self.log.records, *self.log.waiting)}
            self.log = self._read(self._records)
            both = (*self.log.records, *self.log.waiting)
            records = tuple(one for one in both if one.hash not in known)
        self._settle()
        introduced, readmitted, excluded = self._compare()
        return Learned(
            introduced=introduced,
            readmitted=readmitted,
            excluded=excluded,
            papers=tuple(change.papers),
            records=records,
            alarms=self._new_alarms(),
        )

    def _settle(self) -> None:
        made_of = (self._admissions.all(), len(self._shown.invites), self.log.approved)
        if made_of != self._weighed:
            self._weighed = made_of
            self.settlement = settle(
                made_of[0], invites=self._shown.invites, approved=self.log.approved
            )

    def _compare(
        self,
    ) -> tuple[tuple[Introduction, ...], tuple[Introduction, ...], tuple[tuple[NodeId, str], ...]]:
        before, was_out = self._standing, self._out
        self._standing, self._out = {}, {}
        introduced: list[Introduction] = []
        readmitted: list[Introduction] = []
        excluded: list[tuple[NodeId, str]] = []
        for node_id in self._chains:
            standing, reason = self._standing_of(node_id)
            was_in = node_id in before or was_out.get(node_id) == _LOST
            if not standing and reason is None and was_in and node_id != self._own.node_id:
                reason = _LOST
            if standing:
                self._standing[node_id], (_, identity) = standing, standing[0]
                if node_id in was_out:
                    readmitted.append(introduce(identity))
                elif node_id not in before or before[node_id][0][1] != identity:
                    introduced.append(introduce(identity))
            elif reason is not None:
                self._out[node_id] = reason
                if node_id not in was_out:
                    excluded.append((node_id, reason))
        for node_id in sorted(self.log.revocations.node_ids - self._chains.keys()):
            self._out[node_id] = "revoked by an operator"
            if node_id not in was_out:
                excluded.append((node_id, self._out[node_id]))
        self._shown.count_strangers(self._standing.keys())
        return tuple(introduced), tuple(readmitted), tuple(excluded)

    def _standing_of(self, node_id: NodeId) -> tuple[tuple[Shown, ...], str | None]:
        """The chains by which a node is in; else why it is out, if an operator said so."""
        held = [one for _, one in sorted(self._chains[node_id].items())]
        standing, reason = standing_identities(
            (identity for _, identity in held), self.log.revocations, self.settlement
        )
        return tuple(one for who in standing for one in held if one[1] is who), reason

    def _choose(self, node_id: NodeId, standing: Sequence[Shown]) -> NodeIdentity:
        """Of several the one that the node itself names: see rule 1."""
        if len(standing) > 1:
            named = self.chain_named_by(node_id)
            for chain, identity in standing:
                if identity == self._own or chain.hash == named:
                    return identity
        return standing[0][1]

    def _new_alarms(self) -> tuple[str, ...]:
        new = tuple(line for line in self.standing_alarms() if line not in self._alarmed)
        self._alarmed.update(dict.fromkeys(new))
        return new
