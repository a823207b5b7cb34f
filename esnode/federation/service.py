"""Cluster membership lifecycle: join, leave, renewal and removal while the agent runs.

Failures such as a port in use or a disk error never stop the agent; they are reported and retried.

A node's *identity* is its key and certificate. Each start of the membership is a new *incarnation*.
A node is *withdrawn* once an operator has removed or revoked it.
"""

import random
import secrets
import socket
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import structlog
import trio

from cluster.base.durable import StorageError
from cluster.base.errors import Malformed, PeerFault
from cluster.base.files import CredentialsError, node_folder
from cluster.base.ids import NodeId, OperatorId, parse_node_name
from cluster.base.rows import printable
from cluster.base.structs import replace
from cluster.gossip.effects import Rejected
from cluster.identity.chains import NodeIdentity
from cluster.identity.credentials import load_node
from cluster.identity.enrolment import NodeKeys, OpenedInvite, open_invite
from cluster.identity.operator_records import read_signed_record
from cluster.identity.tokens import parse_token
from cluster.node import lifecycle
from cluster.node.lifecycle import EnrolmentRefused, enrol_node, has_left, is_node
from cluster.status.conditions import Condition, ConditionKind
from cluster.status.model import NodeState, RackBudgetSummary
from cluster.status.summary_pace import CHECK_SECONDS, SummaryPace, is_paced
from cluster.status.wire import encode_node_state, encode_rack_state
from cluster.transport.binding import BindError, open_same_sockets
from esnode.base.clock import boottime_seconds, unix_seconds
from esnode.base.inputs.names import fold_name
from esnode.config import Config
from esnode.config.seeds import check_seeds
from esnode.federation.admission import wait_for_admission
from esnode.federation.calls import Call
from esnode.federation.events import ClusterEvents
from esnode.federation.member_versions import MemberVersions
from esnode.federation.operator_text import record_line
from esnode.federation.renewal import RENEWAL, CertificateRenewer
from esnode.federation.reports import (
    RACK_REPORTS,
    VIEW_REPORTS,
    own_summary,
    rack_reports,
    view_reports,
)
from esnode.model.documents.verdict import RackVerdict
from esnode.power.node.controller import PowerController
from esnode.power.node.view import (
    other_circuits_of,
    power_status_of,
    rack_power_of,
    rack_verdict_of,
)
from esnode.power.report.fixed_racks import all_fixed_racks
from esnode.power.report.status_rack import describe_domain

if TYPE_CHECKING:
    from cluster.membership.peer import Effect
    from cluster.node.host import ClusterHost, MemberRpcHandler

log = structlog.get_logger("esnode.cluster")

UNAVAILABLE = "cluster-unavailable"
"""Error code of a failure that is retried."""
RETRY_SECONDS = 5.0
SUMMARY_SECONDS = CHECK_SECONDS
"""Interval at which a rack's speaker publishes the rack summary."""
PERSIST_TIMEOUT_SECONDS = 3.0
"""Timeout for persisting an operator record."""

_STARTING = "the agent is starting; try again in a few seconds"
_RESTARTING = "this agent's cluster service is restarting"
_START_WAIT_SECONDS = 3.0
_START_POLL_SECONDS = 0.02
_NO_CLUSTER = (
    "this agent is in no cluster; run `esnode cluster join TOKEN` on this machine, or create a "
    "cluster with `esnode cluster init`"
)


class NotInCluster(Exception):
    """The agent is not an active cluster member; `code` is the machine-readable reason."""

    def __init__(self, line: str, code: str = "no-cluster") -> None:
        super().__init__(line)
        self.code = code


def refusal_code(reason: str) -> str:
    """Return the error code of a request about jobs that needs the node's peers, and has none."""
    return "starting" if reason in (_STARTING, _RESTARTING) else "no-cluster"


class ClusterService:
    """Runs the agent's cluster membership.

    `run` loops for the agent's lifetime. While an identity is on disk, each pass runs one
    `ClusterHost`, which does the gossip and the peer RPCs; otherwise `error` says why there is
    none. `join`, `rejoin` and `leave` change the identity on disk under the `changing` lock, and
    wake the loop through `_changed`.

    Other components get the host from `running`. The agent's tick calls `publish` with the node's
    state. The host's effects go to the power controller and to `events`.
    """

    def __init__(
        self,
        *,
        state_folder: Path,
        config: Config,
        agent_version: str,
        power: PowerController | None = None,
    ) -> None:
        self._folder = state_folder
        self._config = config
        self._version = agent_version
        self._power = power
        self._changed = trio.Event()
        self.changing = trio.Lock()
        """Guards changes to the identity on disk."""
        self._running = trio.CancelScope()
        self._is_stopping = False
        self._summary_pace = SummaryPace()
        self._summary_due_seconds = 0.0
        self.events = ClusterEvents(unix_seconds, self.incarnation_of)
        self.host: ClusterHost | None = None
        self.removed_host: ClusterHost | None = None
        """The stopped host of a removed node, whose operator log may reclaim its jobs."""
        self.error = _NO_CLUSTER
        """Reason why no host is running; empty while one is."""
        self.error_code = "no-cluster"
        """The machine-readable form of `error`, such as ``no-cluster`` or ``withdrawn``."""
        self._note_start()
        self._make_state: Callable[[], NodeState] | None = None
        self._own_state: NodeState | None = None
        """Cached result of `_make_state`."""
        self.renewer = CertificateRenewer(self, node_folder(state_folder))
        self._versions = MemberVersions(state_folder)
        self.release_of = self._versions.release_of
        self._rpc_handlers: dict[str, MemberRpcHandler] = {}
        self._before_leaving: list[Callable[[str], Awaitable[None]]] = []
        self._names: dict[NodeId, str] = {}
        """Includes former members."""
        self.rejected_total: dict[str, int] = {}
        """Counts of rejected gossip messages, by reason."""
        self.counts: dict[str, int] = {}
        """Event counts by kind: `suspect`, `failed`, `refuted` ..."""
        self.serve(RACK_REPORTS, self.answer_rack)
        self.serve(VIEW_REPORTS, self.answer_view)
        self.serve(RENEWAL, self.renewer.answer)

    async def run(self) -> None:
        """Participate in the cluster whenever a node identity exists, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.renewer.run)
            nursery.start_soon(self._versions.run, lambda: self.host)
            while True:
                self._changed = trio.Event()
                wait_seconds = await self._run_incarnation()
                with trio.move_on_after(wait_seconds):
                    await self._changed.wait()

    def start_problem(self) -> str:
        """Say why this member is out of its cluster, while its start is retried."""
        is_retrying = self.error_code == UNAVAILABLE
        return f"The node is out of its cluster: {self.error}" if is_retrying else ""

    def conditions(self) -> Iterator[Condition]:
        """Warn if an operator has removed or revoked this node, because no peer reports it."""
        if self.error_code == "withdrawn":
            message = f"The node is out of its cluster: {self.error}"
            yield Condition.of(ConditionKind.CLUSTER_FAULT, message, "removed")

    def _note_start(self) -> None:
        """A member whose identity is still to be read must not say that it is in no cluster."""
        folder = node_folder(self._folder)
        if self.error_code == "no-cluster" and is_node(folder) and not has_left(folder):
            self.set_error(_STARTING, code="starting")

    async def wait_for_start(self) -> None:
        """Wait briefly while the membership starts, so that a request gets its real answer."""
        with trio.move_on_after(_START_WAIT_SECONDS):
            while self.error_code == "starting":  # noqa: ASYNC110  # several tasks change it
                await trio.sleep(_START_POLL_SECONDS)

    async def _run_incarnation(self) -> float:
        """Run one host incarnation; return the maximum seconds to wait before the next."""
        folder = node_folder(self._folder)
        self._note_start()
        try:
            if not is_node(folder):
                self.set_error(_NO_CLUSTER)
                return float("inf")
            keys = await trio.to_thread.run_sync(load_node, folder)
            if has_left(folder):
                user = lifecycle.left_by(folder)
                request = "" if user is None else f" at the request of {user}"
                self.set_error(
                    f"this agent has left cluster {keys.authority.name}{request}; run `esnode "
                    "cluster join` to rejoin"
                )
                return float("inf")
            await self._run_host(keys)
        except (BindError, StorageError, CredentialsError) as error:
            setting = "cluster_bind: " if isinstance(error, BindError) else ""
            self.set_error(f"{setting}{error}", code=UNAVAILABLE, is_error=True)
            return RETRY_SECONDS
        finally:
            is_removed = self.host is not None and self.host.withdrawn is not None
            self.removed_host = self.host if is_removed else None
            self.host = None
            if self._power is not None:
                self._power.detach_host(self.error if self.error_code == UNAVAILABLE else "")
        # The task that stopped the host may have been cancelled before signalling: check again.
        return float("inf") if self.error_code == "withdrawn" else 0.0

    async def _run_host(self, keys: NodeKeys) -> None:
        bind = self._config.cluster_bind
        sockets = await trio.to_thread.run_sync(
            open_same_sockets, bind.host, bind.port, self._folder
        )
        try:
            host = self._make_host(keys, sockets)
            refused: StorageError | None = None
            with trio.CancelScope() as self._running:
                async with trio.open_nursery() as nursery:
                    try:
                        await nursery.start(host.run)
                        self._on_host_started(host)
                    except StorageError as error:  # the nursery would wrap it in a group
                        refused = error
            if refused is not None:
                raise refused
            self._on_host_stopped(host)
        finally:
            for sock in sockets:
                sock.close()

    def _make_host(
        self, keys: NodeKeys, sockets: tuple[socket.socket, socket.socket]
    ) -> ClusterHost:
        from cluster.node.host import ClusterHost, HostSettings

        _, warnings = check_seeds(self._config.cluster_seeds)
        for warning in warnings:
            log.warning("seed_ignored", detail=warning)
        return ClusterHost(
            keys=keys,
            state_folder=self._folder,
            sockets=sockets,
            settings=HostSettings(
                advertise=self._config.cluster_advertise,
                seeds=self._config.cluster_seeds,
                agent_version=self._version,
            ),
            clock=boottime_seconds,
            unix_clock=unix_seconds,
            rng=random.Random(secrets.randbits(64)),
            on_effect=self._handle_effect,
            rpc_handlers=self._rpc_handlers,
        )

    def _on_host_started(self, host: ClusterHost) -> None:
        self.host = host
        if self._power is not None:
            self._power.attach_host(host)
        self.error = ""
        self.error_code = ""
        identity = host.keys.identity
        log.info(
            "cluster_joined",
            cluster=host.keys.authority.name,
            node=identity.name,
            rack=identity.rack,
            address=host.address,
        )
        self.events.begin(identity.name, f"started at {host.address}")

    def _on_host_stopped(self, host: ClusterHost) -> None:
        if host.withdrawn is not None:
            line = f"{host.withdrawn}; run `esnode cluster join TOKEN` to rejoin with a new key"
            self.set_error(line, code="withdrawn", is_error=True)
        else:
            self.set_error(_RESTARTING, code="starting")

    def call_before_leaving(self, step: Callable[[str], Awaitable[None]]) -> None:
        """Add a step that still needs the peers. It receives the user who makes the node leave."""
        self._before_leaving.append(step)

    def explain_unusable(self, line: str) -> None:
        """Record that the agent cannot join a cluster because its state directory is unusable."""
        self.set_error(f"state_dir: {line}; clustering is disabled")

    def set_error(self, line: str, *, code: str = "no-cluster", is_error: bool = False) -> None:
        """Record why the node is in no cluster, and log a new error once."""
        if is_error and line != self.error:
            log.warning("cluster_unavailable", detail=line)
        self.error = line
        self.error_code = code

    def _handle_effect(self, effect: Effect) -> None:
        if self._power is not None:
            self._power.handle_effect(effect)
        if isinstance(effect, Rejected):
            reason = str(effect.reason)
            self.rejected_total[reason] = self.rejected_total.get(reason, 0) + 1
            return
        event = self.events.record_effect(effect, self.name_of, self.operator_of)
        if event is None:
            return
        kind = str(event["after"] or event["kind"])
        self.counts[kind] = self.counts.get(kind, 0) + 1
        if event["reason"] == "refuted":
            self.counts["refuted"] = self.counts.get("refuted", 0) + 1
        shown = {
            name: value
            for name, value in event.items()
            if value and name not in ("id", "at", "unix_seconds")
        }
        log.info("cluster_event", **{f"event_{name}": value for name, value in shown.items()})

    def incarnation_of(self, node_id: NodeId) -> int | None:
        """Return a number that grows when a member's agent restarts; None if it is unknown."""
        member = self.host.peer.gossip.queries.members.get(node_id) if self.host else None
        return None if member is None else member.version.epoch

    def operator_of(self, signer: OperatorId) -> str:
        """Return the name of a record's signer, or its short ID if it was revoked."""
        if self.host is None:
            return signer.short
        if operator := self.host.peer.roster.log.operators.get(signer):
            return operator.name
        is_authority = bytes(signer) == bytes(self.host.keys.authority.cluster_id)
        return "the cluster CA" if is_authority else signer.short

    def name_of(self, node_id: NodeId) -> str:
        """Return a node's name, or its short ID if the name is not known."""
        identity = None if self.host is None else self.host.peer.roster.identity_of(node_id)
        if identity is not None:
            self._names[node_id] = identity.name
        elif self.host is not None and node_id not in self._names:
            # After a restart, only the operator log has the name of a recovered node.
            for name, released_id in self.host.peer.roster.log.forgotten:
                self._names.setdefault(released_id, name)
        return self._names.get(node_id, node_id.short)

    def serve[Request, Reply](
        self,
        call: Call[Request, Reply],
        handler: Callable[[NodeIdentity, Request], Reply | Awaitable[Reply]],
    ) -> None:
        """Register the handler of a peer RPC, before `run`."""
        self._rpc_handlers[call.kind] = guarded(partial(call.answer, handler))

    @property
    def bind_host(self) -> str:
        """The host of `cluster_bind`, as configured."""
        return self._config.cluster_bind.host

    @property
    def own_state(self) -> NodeState | None:
        """The local node state at the latest tick; None before the first."""
        if self._own_state is None and self._make_state is not None:
            state = self._make_state()
            self._own_state = state if self._power is None else self._power.with_power_state(state)
        return self._own_state

    def publish(self, make_state: Callable[[], NodeState]) -> None:
        """Gossip this node's state and, if it is the rack's speaker, the rack summary.

        `make_state` is called lazily, so a standalone node does not pay for it.
        """
        self._make_state = make_state
        self._own_state = None
        host = self.host
        if host is None or host.withdrawn is not None:
            return
        state = self.own_state
        assert state is not None
        summary = None
        if host.now >= self._summary_due_seconds and host.local_status().is_speaker:
            self._summary_due_seconds = host.now + SUMMARY_SECONDS
            summary = self._rack_summary(host, state)
        if self._is_stopping:
            state = replace(state, flags=(ConditionKind.AGENT_STOPPED.value, *state.flags))
        host.publish(encode_node_state(state), summary)

    def _rack_summary(self, host: ClusterHost, state: NodeState) -> bytes | None:
        """Return the encoded summary of this rack, or None if it is not yet its turn."""
        racks_count = host.peer.gossip.queries.members.racks_count
        domains = None
        if is_paced(racks_count) and self._power is not None:
            status = power_status_of(self._power)
            domains = [describe_domain(status, key) for key in status.domain_configs]
            domains += other_circuits_of(self._power, status)
        rack = own_summary(host, state, self.rack_power, domains)
        # A *fixed* rack counts as a static load in a row or feed. Its summary is never held back.
        is_fixed = rack.rack in all_fixed_racks(host.peer.roster.log)
        if self._summary_pace.take_turn(rack, racks_count, host.now) or is_fixed:
            return encode_rack_state(rack)
        return None

    def publish_stop(self) -> None:
        """Mark this node's last states, so that peers can tell a clean stop from a failure."""
        self._is_stopping = True
        if self._make_state is not None:
            self.publish(self._make_state)

    @property
    def rack_power(self) -> RackBudgetSummary:
        """The power budget and enforcement status of this node's rack."""
        return RackBudgetSummary() if self._power is None else rack_power_of(self._power)

    @property
    def rack_verdict(self) -> RackVerdict | None:
        """The verdict on this node's rack, as in `/v1/power`; None if it knows no budget."""
        return None if self._power is None else rack_verdict_of(self._power)

    async def answer_rack(self, asker: NodeIdentity, request: None) -> Iterable[bytes]:
        """Handle a request for the state of this rack's nodes.

        Raises:
            PeerFault: this node is not an active member.
        """
        return rack_reports(self._host_for_rpc(), self.own_state)

    async def answer_view(self, asker: NodeIdentity, request: None) -> Iterable[bytes]:
        """Handle a request for this node's membership view.

        Raises:
            PeerFault: this node is not an active member.
        """
        return view_reports(self._host_for_rpc())

    def _host_for_rpc(self) -> ClusterHost:
        try:
            return self.running()
        except NotInCluster as error:
            raise PeerFault(str(error)) from None  # other errors would stop the stream server

    def running(self) -> ClusterHost:
        """Return the running host, or raise `NotInCluster`."""
        if self.host is not None and self.host.withdrawn is not None:
            self._on_host_stopped(self.host)  # the node has just been removed
        if self.host is None or self.host.withdrawn is not None:
            raise NotInCluster(self.error, self.error_code)
        return self.host

    async def join(self, token: str, name: str | None) -> tuple[NodeKeys, bool]:
        """Join a cluster; return the keys and whether the node has been admitted yet.

        Raises:
            PeerFault: the token is invalid, or this machine is already a member.
            CredentialsError: the identity cannot be persisted.
        """
        invite = open_invite(parse_token(token))
        chosen = parse_node_name(fold_name(name or socket.gethostname()))
        async with self.changing:
            self._archive_withdrawn_identity(invite)
            keys = enrol_node(
                node_folder(self._folder),
                invite,
                chosen,
                now_unix_seconds=int(unix_seconds()),
                random_bytes=secrets.token_bytes,
            )
        self._changed.set()
        return keys, await wait_for_admission(self, keys)

    async def rejoin(self) -> tuple[NodeKeys, bool]:
        """Rejoin with the stored identity.

        Raises:
            EnrolmentRefused: no identity is stored, or this node has not left.
            CredentialsError: the identity cannot be read or written.
        """
        folder = node_folder(self._folder)
        async with self.changing:
            if not is_node(folder):
                raise EnrolmentRefused("this machine has no cluster to rejoin; join needs a TOKEN")
            keys = load_node(folder)
            if not has_left(folder):
                raise EnrolmentRefused(
                    f"this machine is {keys.identity.name} of cluster {keys.authority.name} already"
                )
            lifecycle.unmark_left(folder)
        self._changed.set()
        return keys, await wait_for_admission(self, keys)

    async def leave(self, *, by: str = "an operator") -> int:
        """Leave gracefully, also across restarts; return how many peers acknowledged.

        Raises:
            NotInCluster: this node is not an active member.
            CredentialsError: the leave cannot be persisted; no peer was notified.
        """
        host = self.running()
        leaving = nullcontext() if self._power is None else self._power.leaving_cluster()
        async with self.changing, leaving:
            if host.keys.identity.name in host.view().shared_names:
                lifecycle.allow_renaming(node_folder(self._folder))
            lifecycle.mark_left(node_folder(self._folder), by=by)
            for step in self._before_leaving:
                await step(by)
            informed = await host.leave()
        self._changed.set()
        self.events.add("self", host.keys.identity.name, after="left", reason=f"requested by {by}")
        return informed

    def begin_anew(self) -> None:
        """Restart membership as a new incarnation, with the certificate on disk."""
        self._running.cancel()
        self._changed.set()

    async def submit_operator_record(self, payload: bytes, signature: bytes) -> str:
        """Apply and persist a locally signed operator record; return its description.

        Raises:
            NotInCluster: this node is not an active member.
            PeerFault: the record was rejected.
        """
        from esnode.federation.submission_checks import check_submission

        host = self.running()
        signed = read_signed_record(payload, signature)
        check_submission(host, signed, unix_seconds(), self._versions)
        refused = host.submit_operator_record(signed)
        if refused is not None:
            raise PeerFault(refused)
        line = record_line(signed, self.name_of, self.operator_of)
        if host.withdrawn is not None:
            return f"{line} (this node itself was removed; members were notified)"
        error = None
        with trio.move_on_after(PERSIST_TIMEOUT_SECONDS) as timeout:
            error = await host.wait_persisted()
        if timeout.cancelled_caught:
            error = "the disk write timed out"
        if error is not None:
            return f"{line} (sent to members, but not persisted locally: {error})"
        return line

    def _archive_withdrawn_identity(self, invite: OpenedInvite) -> None:
        """Archive a removed or revoked node's identity so that it joins with a new key."""
        host = self.host
        is_withdrawn = self.error_code == "withdrawn" or (host and host.withdrawn is not None)
        if is_withdrawn and is_node(node_folder(self._folder)):
            lifecycle.archive_identity(self._folder, now_unix_seconds=int(unix_seconds()))


def guarded(answer: MemberRpcHandler) -> MemberRpcHandler:
    """Wrap an RPC handler so that any error reaches the caller as a one-line `PeerFault`."""

    async def answer_safely(requester: NodeIdentity, body: bytes) -> Iterable[bytes]:
        try:
            return await answer(requester, body)
        except (PeerFault, Malformed) as fault:
            raise PeerFault(printable(str(fault))) from None
        except Exception as error:
            log.exception("question_not_answered", asker=requester.name)
            raise PeerFault(f"internal error: {type(error).__name__}") from None

    return answer_safely
