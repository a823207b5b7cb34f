"""Dials the agent's seeds and the members that it has persisted. The node's key is never read.

A *seed* is a configured address through which a node finds its cluster.
"""

import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from cluster.base.durable import StorageError
from cluster.base.files import AUTHORITY_CERTIFICATE, node_folder
from cluster.base.ids import NodeId
from cluster.identity.credentials import load_seeds
from cluster.identity.keyring import read_certificate
from cluster.membership.records import Chain
from cluster.node.state_store import ClusterStateStore
from cluster.transport.addresses import split_address
from cluster.transport.tls import NO_CHECK_TIME
from esnode.base.clock import monotonic_seconds
from esnode.config.seeds import check_seeds
from esnode.views.overview.deadline import PROBE_SECONDS, ProbeFailed, Probes
from esnode.views.overview.model import Note, Peer, Section, Target

DIALED_MAX = 32


def start_peers(target: Target, probes: Probes) -> Callable[[], Section[Peer]]:
    """List the peers and start dialing them; return a function that waits for the results."""
    known = _known_peers(target)
    if not target.dials_peers or not known.rows:
        return lambda: known
    context = _tls_context(node_folder(target.state_dir))
    dials = [
        (peer, probes.start(peer.address, partial(_dial, peer, context)))
        for peer in known.rows[:DIALED_MAX]
    ]
    if len(known.rows) > DIALED_MAX:
        known.notes.append(Note(f"{len(known.rows) - DIALED_MAX} more peers were not dialed."))
    return lambda: Section([_outcome(*dial) for dial in dials], known.notes)


def _known_peers(target: Target) -> Section[Peer]:
    """Return the seeds and the persisted members as rows that have not been dialed yet."""
    identity = node_folder(target.state_dir)
    seeds, warnings = check_seeds(target.config.cluster_seeds)
    learned: dict[str, str | None] = {}
    notes = [Note(warning, level="warning") for warning in warnings]
    try:
        (identity / AUTHORITY_CERTIFICATE).stat()
        seeds += load_seeds(identity)
        learned = _learned(target.state_dir)
    except FileNotFoundError:
        notes.append(Note("This node has not joined a cluster."))
    except PermissionError:
        notes.append(Note(f"{identity}: permission denied; use sudo", level="warning"))
    except StorageError as error:
        notes.append(Note(str(error), level="warning"))
    rows = [
        Peer(address, learned.get(address), "configured" if address in seeds else "learned")
        for address in dict.fromkeys(
            [*seeds, *sorted(learned, key=lambda address: learned[address] or "")]
        )
    ]
    return Section(rows, notes)


def _learned(state_dir: Path) -> dict[str, str | None]:
    """Return the names of persisted members, by address."""
    addresses, records = ClusterStateStore(state_dir).peek_members()
    certificates = (
        read_certificate(record.node_der) for record in records if isinstance(record, Chain)
    )
    names = {
        NodeId.of_public_key(certificate.public_key): certificate.common_name
        for certificate in certificates
        if certificate.public_key
    }
    return {address: names.get(node_id) for node_id, address in addresses.items()}


def _tls_context(identity: Path) -> ssl.SSLContext:
    """Verify peers against the cluster's CA if it is readable. No data is sent either way."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.verify_flags = ssl.VerifyFlags(context.verify_flags | NO_CHECK_TIME)
    with suppress(OSError):
        context.load_verify_locations(identity / AUTHORITY_CERTIFICATE)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def _dial(peer: Peer, context: ssl.SSLContext) -> Peer:
    """Complete a TLS handshake, because the kernel accepts connections even for a frozen agent."""
    started = monotonic_seconds()
    try:
        with socket.create_connection(split_address(peer.address), PROBE_SECONDS) as connection:
            context.wrap_socket(connection).close()
    except ssl.SSLError:
        return replace(peer, state="not an agent of this cluster", level="warning")
    except OSError as error:
        return replace(peer, state=(error.strerror or "timeout").lower(), level="warning")
    seconds = round(monotonic_seconds() - started, 4)
    return replace(peer, state="answers", handshake_seconds=seconds, level="ok")


def _outcome(peer: Peer, result: Callable[[], Peer]) -> Peer:
    try:
        return result()
    except ProbeFailed:
        return replace(peer, state="timeout", level="warning")
