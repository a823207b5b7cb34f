"""New certificates for nodes: by an operator's invite, or by a member that may renew others.

Its own file because a certificate ends whether or not anybody remembers it. A chosen member holds a
delegated issuer, which gives members a new certificate for the same key, name, rack and roles, and
nothing else; whoever's end is near asks around. It must not know how a host is run.
"""

import random
import secrets
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Protocol

import structlog
import trio

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed, PeerFault
from cluster.base.files import IdentityUnusable
from cluster.gossip.messages import Address
from cluster.identity.certificates import CertificateFacts
from cluster.identity.chains import NodeIdentity
from cluster.identity.credentials import load_issuer, save_issuer, save_renewal
from cluster.identity.enrolment import IssuerKeys, NodeKeys, adopt, open_invite, renew_by_issuer
from cluster.identity.keyring import read_certificate
from cluster.identity.tokens import parse_token
from cluster.node.host import Host
from cluster.node.lifecycle import EntryRefused, is_node, load_own, renew_here
from cluster.transport.connection import StreamFailed, StreamRefused
from esnode.federation.admission import Membership, is_let_in
from esnode.runtime.clock import unix_seconds

log = structlog.get_logger("esnode.cluster")

RENEWAL = "renewal"
"""The kind of question by which a member asks another for a new certificate."""
AHEAD_SECONDS = 60 * 86_400
"""Before a certificate's end its node asks for the next; the warning comes at half of that."""
LOOK_SECONDS = 3600.0
ASKED_MAX = 32
"""Members at a time, those of the own rack first; whoever renews nobody says so at once."""


class Part(Membership, Protocol):
    """What an agent has of its cluster, and how its identity is changed."""

    changing: trio.Lock

    def begin_anew(self) -> None:
        """Take part by what is on disk now."""
        ...

    def running(self) -> Host:
        """The host, or the reason why there is none."""
        ...


def is_due(identity: NodeIdentity, now_unix_seconds: float) -> bool:
    """Whether it is time to ask for the next certificate."""
    return identity.window.end_unix_seconds - now_unix_seconds < AHEAD_SECONDS


class Renewing:
    """Renews this node, and others where an operator made it an issuer."""

    def __init__(self, part: Part, folder: Path) -> None:
        self._part = part
        self._folder = folder
        self._rng = random.Random(secrets.randbits(64))
        self._refused: dict[int, None] = {}
        """Issuers whose certificates members do not accept."""

    async def run(self) -> None:
        """Look now and then how long the certificate still holds, until cancelled."""
        while True:
            await trio.sleep(LOOK_SECONDS * self._rng.uniform(0.5, 1.5))
            host = self._part.host
            if host is None or host.withdrawn is not None:
                continue
            if not is_due(host.keys.identity, unix_seconds()):
                continue
            try:
                keys, _ = await self.by_member()
            except (PeerFault, IdentityUnusable) as error:
                log.info("certificate_not_renewed", detail=str(error))
            else:
                log.info("certificate_renewed", ends=int(keys.identity.window.end_unix_seconds))

    async def by_token(self, token: str) -> tuple[NodeKeys, bool]:
        """Take a new certificate for this node's key; whether a member has accepted it by then.

        One that waits for an operator's word is kept; else the one before comes back.

        Raises:
            PeerFault: the token does not hold, or no member has accepted the certificate.
            IdentityUnusable: the disk refuses.
        """
        invite = open_invite(parse_token(token))
        async with self._part.changing:
            before = load_own(self._folder)
            keys = renew_here(
                self._folder,
                invite,
                now_unix_seconds=int(unix_seconds()),
                random_bytes=secrets.token_bytes,
            )
        return await self._show(keys, before)

    async def by_member(self) -> tuple[NodeKeys, bool]:
        """The same, from whichever member renews others.

        Raises:
            PeerFault: none does, or none has accepted the certificate.
            IdentityUnusable: the disk refuses.
        """
        host = self._part.running()
        refusals: dict[str, None] = {}
        for name, address in self._askable(host):
            try:
                parts = await host.ask(address, RENEWAL)
                adopted = adopt(host.keys, _read_chain(parts))
                if adopted.identity.rights.serial in self._refused:
                    continue
                return await self._take_up(adopted)
            except StreamRefused as error:
                refusals[str(error)] = None
            except (StreamFailed, PeerFault) as error:
                refusals[f"{name}: {error}"] = None
        told = "; ".join(list(refusals)[:3]) or "there is no other member"
        raise PeerFault(
            f"no member renews this node ({told}): `esnode cluster issuer make` on an operator's "
            "machine makes one that does, or `esnode cluster renew` takes the TOKEN of an invite"
        )

    async def _take_up(self, adopted: NodeKeys) -> tuple[NodeKeys, bool]:
        async with self._part.changing:
            before = load_own(self._folder)
            save_renewal(self._folder, adopted)
        try:
            return await self._show(adopted, before)
        except PeerFault:
            # To try it costs the cluster's part of this agent a new beginning: once is enough.
            self._refused[adopted.identity.rights.serial] = None
            raise

    async def answer(self, asker: NodeIdentity, body: bytes) -> Iterable[bytes]:
        """A new certificate for the member that asks, if this node renews others.

        Raises:
            PeerFault: it does not, or not this one.
        """
        try:
            issuer = await trio.to_thread.run_sync(load_issuer, self._folder)
            host = self._part.host
            if issuer is None or host is None:
                raise PeerFault("it renews nobody")
            _check_right(issuer, host, unix_seconds())
            certificate = renew_by_issuer(
                issuer,
                asker,
                host.keys.authority,
                now_unix_seconds=int(unix_seconds()),
                random_bytes=secrets.token_bytes,
            )
        except IdentityUnusable as error:
            log.warning("issuer_unusable", detail=str(error))
            raise PeerFault("what it renews others with cannot be used") from None
        log.info("member_renewed", member=asker.name, rack=asker.rack)
        return (encode_document((certificate.der, issuer.certificate.der)),)

    async def install(self, text: str) -> IssuerKeys:
        """From now on renew others with what an operator has made.

        Raises:
            PeerFault: it is no issuer of this cluster.
            IdentityUnusable: the disk refuses.
        """
        if not is_node(self._folder):
            raise EntryRefused("this machine is in no cluster; `esnode cluster join` takes a TOKEN")
        async with self._part.changing:
            return await trio.to_thread.run_sync(
                partial(save_issuer, self._folder, text.encode(errors="replace"))
            )

    async def _show(self, keys: NodeKeys, before: NodeKeys) -> tuple[NodeKeys, bool]:
        """Take part by the new certificate; go back to the old one where nobody accepts it."""
        self._part.begin_anew()
        is_in = await is_let_in(self._part, keys)
        if is_in or keys.identity.rights.terms.needs_approval:
            return keys, is_in
        host = self._part.host
        why = "" if host is None or host.last_failure is None else host.last_failure
        async with self._part.changing:
            save_renewal(self._folder, before)
        self._part.begin_anew()
        line = f"no member has accepted the new certificate{why and f' ({why})'}"
        raise PeerFault(f"{line}; this node goes on by the one before")

    def _askable(self, host: Host) -> list[tuple[str, Address]]:
        members = [one for one in host.view().gossip.members if one.is_here and one.address]
        self._rng.shuffle(members)
        members.sort(key=lambda one: one.rack != host.keys.identity.rack)
        return [(one.name, one.address) for one in members[:ASKED_MAX] if one.address]


def _check_right(issuer: IssuerKeys, host: Host, now_unix_seconds: float) -> None:
    if issuer.rights.serial in host.peer.roster.log.revocations.serials:
        raise PeerFault("its right to renew others was revoked")
    if issuer.rights.window.end_unix_seconds <= now_unix_seconds:
        raise PeerFault("its right to renew others has ended; `esnode cluster issuer make`")


def _read_chain(parts: tuple[bytes, ...]) -> tuple[CertificateFacts, CertificateFacts]:
    match decode_document(b"".join(parts)):
        case (bytes() as node_der, bytes() as issuer_der):
            return read_certificate(node_der), read_certificate(issuer_der)
        case _:
            raise Malformed("the answer holds no certificate")
