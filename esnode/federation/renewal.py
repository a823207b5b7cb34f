"""Node certificate renewal, by invite token or through a delegated issuer.

A member with a delegated issuer can only reissue certificates with the same key, name, rack and
roles. Nodes request renewal automatically before their certificate expires.
"""

import os
import random
import secrets
from functools import partial
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple, Protocol

import structlog
import trio

from cluster.base.errors import PeerFault
from cluster.base.fields import read_bytes
from cluster.base.files import ISSUER_KEY, CredentialsError
from cluster.base.rows import Form, Row
from cluster.gossip.messages import Address
from cluster.identity.chains import NodeIdentity
from cluster.identity.credentials import load_issuer, save_issuer, save_renewal
from cluster.identity.enrolment import IssuerKeys, NodeKeys, adopt, open_invite, renew_by_issuer
from cluster.identity.extensions import CertificateKind
from cluster.identity.keyring import read_certificate
from cluster.identity.tokens import parse_token
from cluster.identity.validity import IN_FORCE, validity_at
from cluster.node.lifecycle import EnrolmentRefused, is_node, load_local_node, renew_local_node
from cluster.transport.connection import StreamFailed, StreamRefused
from esnode.base.clock import unix_seconds
from esnode.base.inputs.errors import shortened_list
from esnode.base.times import utc_text
from esnode.federation.admission import Membership, wait_for_admission
from esnode.federation.calls import Call
from esnode.federation.codecs import NOTHING, as_row

if TYPE_CHECKING:
    from cluster.node.host import ClusterHost

log = structlog.get_logger("esnode.cluster")

RENEW_BEFORE_SECONDS = 60 * 86_400
"""Renewal starts this long before expiry; the expiry warning starts at half of it."""
CHECK_INTERVAL_SECONDS = 3600.0
_ISSUER_CACHE_SECONDS = 10.0
CANDIDATES_MAX = 32
"""Members tried per attempt, rack peers first. Non-issuers refuse immediately."""


class RenewableMembership(Membership, Protocol):
    """The membership operations needed to replace the node's certificate."""

    changing: trio.Lock
    """Guards changes to the identity on disk."""

    def begin_anew(self) -> None:
        """Restart membership with the identity on disk."""
        ...

    def running(self) -> ClusterHost:
        """Return the running host; raise if there is none."""
        ...


class RenewedChain(NamedTuple):
    """A member's new certificate, and that of its issuer."""

    node_der: Annotated[bytes, Form(read_bytes)]
    issuer_der: Annotated[bytes, Form(read_bytes)]


RENEWAL = Call("renewal", NOTHING, as_row(Row(RenewedChain)))


def is_due(identity: NodeIdentity, now_unix_seconds: float) -> bool:
    """Whether the certificate is due for renewal."""
    return identity.window.end_unix_seconds - now_unix_seconds < RENEW_BEFORE_SECONDS


class CertificateRenewer:
    """Renews this node's certificate and, if it is an issuer, those of other members."""

    def __init__(self, membership: RenewableMembership, folder: Path) -> None:
        self._membership = membership
        self._folder = folder
        self._rng = random.Random(secrets.randbits(64))
        self._refused: dict[int, None] = {}
        """Serial numbers of issuers whose certificates were rejected."""
        self._has_issuer = False
        self._issuer_checked_seconds = -inf

    def is_expiry_enforced(self) -> bool:
        """Whether this node is an issuer, or an issuer has signed any member's certificate.

        Without an issuer nothing renews a certificate, so its expiry would only stop the jobs.
        """
        host = self._membership.host
        if host is not None and host.now >= self._issuer_checked_seconds + _ISSUER_CACHE_SECONDS:
            self._issuer_checked_seconds = host.now
            self._has_issuer = os.path.exists(self._folder / ISSUER_KEY) or any(
                identity.rights.kind is CertificateKind.ISSUER
                for identity in host.peer.roster.identities().values()
            )
        return self._has_issuer

    def expiry_warnings(self, issuer: IssuerKeys) -> list[str]:
        """Name the members that get no jobs now that the cluster has this issuer."""
        if (host := self._membership.host) is None:
            return []
        roster = host.peer.roster
        expired = [
            identity
            for identity in map(roster.identity_of, roster.member_ids)
            if identity is not None and identity.window.end_unix_seconds < unix_seconds()
        ]
        if not expired:
            return []
        names = shortened_list(sorted(identity.name for identity in expired))
        warnings = [
            "with an issuer, a node whose certificate has expired gets no jobs from its peers: "
            f"{names}. In the issuer's racks, nodes renew within 90 minutes; to renew now, run "
            "`esnode cluster renew` on each"
        ]
        if racks := {identity.rack for identity in expired} - set(issuer.rights.racks):
            warnings.append(
                f"this issuer does not renew the nodes of {shortened_list(sorted(racks))}; "
                "install an issuer for each of those racks too"
            )
        return warnings

    async def run(self) -> None:
        """Periodically renew the certificate if it is due, until cancelled."""
        while True:
            await trio.sleep(CHECK_INTERVAL_SECONDS * self._rng.uniform(0.5, 1.5))
            host = self._membership.host
            if host is None or host.withdrawn is not None:
                continue
            if not is_due(host.keys.identity, unix_seconds()):
                continue
            try:
                keys, _ = await self.by_member()
            except (PeerFault, CredentialsError) as error:
                log.info("certificate_not_renewed", detail=str(error))
            else:
                log.info("certificate_renewed", ends=int(keys.identity.window.end_unix_seconds))

    async def by_token(self, token: str) -> tuple[NodeKeys, bool]:
        """Renew with an invite token; return the keys and whether a member accepted them.

        An unaccepted certificate is rolled back unless it awaits operator approval.

        Raises:
            PeerFault: the token is invalid, or no member accepted the certificate.
            CredentialsError: the identity cannot be read or written.
        """
        invite = open_invite(parse_token(token))
        async with self._membership.changing:
            before = load_local_node(self._folder)
            keys = renew_local_node(
                self._folder,
                invite,
                now_unix_seconds=int(unix_seconds()),
                random_bytes=secrets.token_bytes,
            )
        return await self._activate(keys, before)

    async def by_member(self) -> tuple[NodeKeys, bool]:
        """Renew through an issuer; return the keys and whether a member accepted them.

        Raises:
            PeerFault: no issuer is available, or no member accepted the certificate.
            CredentialsError: the identity cannot be read or written.
        """
        host = self._membership.running()
        refusals: dict[str, None] = {}
        is_issuer = await trio.to_thread.run_sync((self._folder / ISSUER_KEY).exists)
        # This node may be the only issuer of its rack.
        own = [(host.keys.identity.name, None)] if is_issuer else []
        for name, address in (*self._candidate_issuers(host), *own):
            try:
                if address is None:
                    chain = await self.answer(host.keys.identity, None)
                else:
                    chain = await RENEWAL.ask_at(host.ask, address, None)
                certificates = read_certificate(chain.node_der), read_certificate(chain.issuer_der)
                adopted = adopt(host.keys, certificates)
                _check_in_force(adopted.identity, unix_seconds())
                if adopted.identity.rights.serial in self._refused:
                    continue
                return await self._save_and_activate(adopted)
            except StreamRefused as error:
                refusals[str(error)] = None
            except (StreamFailed, PeerFault) as error:
                refusals[f"{name}: {error}"] = None
        reasons = "; ".join(list(refusals)[:3]) or "there is no other member"
        raise PeerFault(
            f"no member can renew this node's certificate ({reasons}): "
            f"create an issuer with `esnode cluster issuer make --rack {host.keys.identity.rack}` "
            "on an operator's machine and pipe it into `esnode cluster issuer install` on a node, "
            "or run `esnode cluster renew` with an invite TOKEN"
        )

    async def _save_and_activate(self, adopted: NodeKeys) -> tuple[NodeKeys, bool]:
        async with self._membership.changing:
            before = load_local_node(self._folder)
            save_renewal(self._folder, adopted)
        try:
            return await self._activate(adopted, before)
        except PeerFault:
            # Each attempt restarts membership, so do not retry this issuer.
            self._refused[adopted.identity.rights.serial] = None
            raise

    async def answer(self, requester: NodeIdentity, request: None) -> RenewedChain:
        """Issue a new certificate to the requesting member.

        Raises:
            PeerFault: this node is not an issuer, or cannot renew that member.
        """
        try:
            issuer = await trio.to_thread.run_sync(load_issuer, self._folder)
            host = self._membership.host
            if issuer is None or host is None:
                raise PeerFault("not a certificate issuer")
            _check_issuer(issuer, host, unix_seconds())
            certificate = renew_by_issuer(
                issuer,
                requester,
                host.keys.authority,
                now_unix_seconds=int(unix_seconds()),
                random_bytes=secrets.token_bytes,
            )
        except CredentialsError as error:
            log.warning("issuer_unusable", detail=str(error))
            raise PeerFault("the issuer credentials are unusable") from None
        log.info("member_renewed", member=requester.name, rack=requester.rack)
        return RenewedChain(certificate.der, issuer.certificate.der)

    async def install(self, text: str) -> IssuerKeys:
        """Install delegated issuer credentials created by an operator.

        Raises:
            PeerFault: the credentials are not valid for this cluster.
            CredentialsError: they cannot be persisted.
        """
        if not is_node(self._folder):
            raise EnrolmentRefused("this machine is in no cluster; run `esnode cluster join TOKEN`")
        async with self._membership.changing:
            return await trio.to_thread.run_sync(
                partial(save_issuer, self._folder, text.encode(errors="replace"))
            )

    async def _activate(self, keys: NodeKeys, before: NodeKeys) -> tuple[NodeKeys, bool]:
        """Restart membership with the new certificate; roll back if no member accepts it."""
        self._membership.begin_anew()
        is_admitted = await wait_for_admission(self._membership, keys)
        if is_admitted or keys.identity.rights.terms.needs_approval:
            return keys, is_admitted
        host = self._membership.host
        reason = "" if host is None or host.last_failure is None else host.last_failure
        async with self._membership.changing:
            save_renewal(self._folder, before)
        self._membership.begin_anew()
        detail = f" ({reason})" if reason else ""
        raise PeerFault(
            f"no member has accepted the new certificate{detail}; "
            "this node keeps its previous certificate"
        )

    def _candidate_issuers(self, host: ClusterHost) -> list[tuple[str, Address]]:
        """Return the names and addresses of live members in random order, rack peers first."""
        members = [
            member for member in host.view().gossip.members if member.is_live and member.address
        ]
        self._rng.shuffle(members)
        members.sort(key=lambda member: member.rack != host.keys.identity.rack)
        return [
            (member.name, member.address) for member in members[:CANDIDATES_MAX] if member.address
        ]


def _check_issuer(issuer: IssuerKeys, host: ClusterHost, now_unix_seconds: float) -> None:
    if issuer.rights.serial in host.peer.roster.log.revocations.serials:
        raise PeerFault("the issuer certificate was revoked")
    if issuer.rights.window.end_unix_seconds <= now_unix_seconds:
        raise PeerFault("the issuer certificate has expired; run `esnode cluster issuer make`")


def _check_in_force(identity: NodeIdentity, now_unix_seconds: float) -> None:
    """Keep a working certificate from being replaced because either node's clock is wrong."""
    if validity_at(identity.window, int(now_unix_seconds)) not in IN_FORCE:
        raise PeerFault(
            f"the new certificate is not valid at this machine's time, {utc_text(now_unix_seconds)}"
            "; check both clocks"
        )
