"""An operator's keys, and the agent that relays signed records and requests to the cluster."""

import json
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from functools import cached_property, partial
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from cluster.base.ids import ClusterName
from cluster.base.structs import replace
from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.model.documents.cluster import ClusterStatus
from esnode.sdk.base.errors import NotAllowed, parsing_response
from esnode.sdk.base.keys import config_home, load_keys
from esnode.sdk.base.progress import OnProgress, Progress, ProgressKind

if TYPE_CHECKING:
    from cluster.identity.credentials import OperatorCredentials
    from cluster.identity.enrolment import OperatorKeys
    from cluster.identity.operator_records import OperatorStatement, SignedRecord
    from esnode.client import AgentEndpoint
    from esnode.model.routes.route import Query
    from esnode.power.budgets.inventory import InventoryNode
    from esnode.sdk.base.log import VerifiedLog

STATUS_SECONDS = 30.0
_REUSE_SECONDS_PER_NODE = 0.01
"""About ten times what it costs to read a node."""
_SERIALS = ("serial", "invite")
"""Keys of the status document that hold certificate serials."""


class Session:
    """The state that plans share: the agent, the operator's keys and the verified log.

    A session reads the cluster, signs records and reports progress. Within `snapshot` and
    `many_steps`, it reuses what it has read. The keys are loaded on first use, because jobs need
    none.
    """

    def __init__(
        self,
        endpoint: "AgentEndpoint",
        *,
        operator_dir: str | Path | None = None,
        cluster: str | None = None,
        on_progress: OnProgress | None = None,
    ) -> None:
        self.endpoint = endpoint
        self.on_progress = on_progress
        self._operator_dir = operator_dir
        self._cluster = cluster
        self._snapshot: dict[str, Any] | None = None
        self._machines: tuple[InventoryNode, ...] = ()
        self._machines_expire_at = -inf
        """Until when `many_steps` may reuse `_machines`."""
        self._has_many_steps = False
        self._answers: dict[str, tuple[float, Any]] = {}
        """The results of `ask_nodes`, and until when `many_steps` may reuse each."""
        self._log: VerifiedLog | None = None

    @contextmanager
    def snapshot(self, racks: Collection[str] = ()) -> Iterator[None]:
        """Let `fetch` read each document only once, for a plan that is made of many others.

        `racks` is for a plan that needs no other nodes; see `status`.
        """
        self._snapshot = {"status": self.status(racks)} if racks else {}
        try:
            yield
        finally:
            self._snapshot = None

    @contextmanager
    def many_steps(self) -> Iterator[None]:
        """Spend only a small part of the time on reading all nodes, instead of once per step."""
        self._has_many_steps = True
        try:
            yield
        finally:
            self._has_many_steps = False
            self._answers.clear()

    def machines(self, *, is_fresh: bool = False) -> "tuple[InventoryNode, ...]":
        """Return the cluster's nodes. Raises as `read_machines` does."""
        from esnode.power.budgets.inventory import read_machines

        if self._has_many_steps and not is_fresh and monotonic_seconds() < self._machines_expire_at:
            return self._machines
        status = self.fetch("status", self.status, is_fresh=is_fresh)
        nodes = read_machines(status)
        if "summarized_racks" not in status:
            self._machines = nodes
            self._machines_expire_at = monotonic_seconds() + len(nodes) * _REUSE_SECONDS_PER_NODE
        return nodes

    def ask_nodes[T](self, name: str, ask: Callable[[], T], nodes_count: int) -> T:
        """Like `fetch`, for many nodes' answers. `many_steps` reuses it as it does `machines`."""
        expires_at, answer = self._answers.get(name, (-inf, None))
        if monotonic_seconds() >= expires_at:
            answer = self.fetch(name, ask)
            if self._has_many_steps:
                expires_at = monotonic_seconds() + nodes_count * _REUSE_SECONDS_PER_NODE
                self._answers[name] = expires_at, answer
        return cast("T", answer)

    def fetch[T](self, name: str, read: Callable[[], T], *, is_fresh: bool = False) -> T:
        """Return what `read` returns or, within a snapshot, what it returned before."""
        if self._snapshot is None:
            return read()
        if is_fresh or name not in self._snapshot:
            self._snapshot[name] = read()
        return cast("T", self._snapshot[name])

    @cached_property
    def _loaded(self) -> "tuple[Path, OperatorCredentials]":
        return load_keys(self._operator_dir, self._cluster)

    @property
    def path(self) -> Path:
        """The key directory."""
        path, _ = self._loaded
        return path

    @property
    def keys(self) -> "OperatorCredentials":
        """The operator key, the authority key, or both."""
        _, keys = self._loaded
        return keys

    def report(
        self, kind: ProgressKind, message: str, document: Mapping[str, Any] | None = None
    ) -> None:
        """Call the progress callback, if there is one."""
        if self.on_progress is not None:
            self.on_progress(Progress(kind=kind, message=message, document=document))

    def note(self, message: str) -> None:
        """Report a condition that does not stop the change."""
        self.report("note", message)

    def status(self, racks: Collection[str] = ()) -> ClusterStatus:
        """Fetch the cluster status and check that the keys belong to that cluster.

        If each of `racks` is the name of a rack, the nodes of other racks may be missing.
        """
        from esnode.client import problems_query

        document = self._read_status(problems_query(*racks) if racks else None)
        if "summarized_racks" in document and {*racks} - {rack["id"] for rack in document["racks"]}:
            return self.status()
        return document

    def brief_status(self, racks: Collection[str]) -> ClusterStatus:
        """Like `status`, but a rack with an all-clear is read only if it is one of a few named."""
        from esnode.client import problems_query

        return self._read_status(problems_query(*racks) or problems_query())

    def _read_status(self, query: "Query | None") -> ClusterStatus:
        from esnode.client.routes import fetch
        from esnode.model.routes.cluster import CLUSTER_STATUS
        from esnode.sdk.base.log import check_cluster

        authority = self.keys.authority
        document = fetch(self.endpoint, CLUSTER_STATUS, query=query)
        with parsing_response(self.endpoint.shown):
            check_cluster(document, authority, self.path)
            # Validate the fields that callers rely on.
            _ = [
                (node["id"], node["name"], node["rack"], node["state"])
                for node in document["nodes"]
            ]
        return document

    def read_log(self) -> "VerifiedLog":
        """Fetch the operator log and verify it against the authority certificate."""
        from esnode.sdk.base.log import refresh_log

        self._log = refresh_log(self.endpoint, self.keys.authority, self._log)
        return self._log

    def require_operator(self, rack: str | None = None) -> None:
        """Raise unless the key may change this rack's power or, without one, the whole cluster."""
        if (keys := self.keys.operator_keys) is None:
            return
        name = keys.operator.name
        permissions = keys.operator.permissions
        is_scoped = (
            rack is not None
            and permissions.role == "operator"
            and permissions.covers([rack.lower()])
        )
        if not (is_scoped or permissions.operates_cluster):
            raise NotAllowed(
                f"operator {name} cannot sign this command: the key has {permissions.describe()}"
            )

    def needs_authority(self, status: ClusterStatus, serial: int) -> bool:
        """Whether to revoke with the authority key, because this may be an operator certificate.

        An operator who has never signed a record is not in the log. Only a certificate presented by
        a node is certain not to be an operator's.
        """
        from esnode.power.budgets.inventory import find

        shown = (find(node, "certificate", key) for node in status["nodes"] for key in _SERIALS)
        if f"{serial:x}" in shown:
            return False
        if self.keys.authority_keys is not None:
            return True
        if any(identity.serial == serial for identity in self.read_log().log.operators.values()):
            return True
        self.note(
            f"no node has presented certificate {serial:x}; if it is an operator's, this has no "
            "effect: only the authority key can revoke operators"
        )
        return False

    def sign(
        self, log: "VerifiedLog", statement: "OperatorStatement", *, by_authority: bool = False
    ) -> "tuple[SignedRecord, ...]":
        """Return the records that append a statement to the log; the statement's own is last."""
        from cluster.identity.operator_records import CertificateRevoked
        from esnode.sdk.base.log import next_records, renewed_cancellations

        now = int(unix_seconds())
        authority = self.keys.authority_keys
        records = next_records(
            log, self.keys, statement, by_authority=by_authority, now_unix_seconds=now
        )
        if by_authority and authority and isinstance(statement, CertificateRevoked):
            return (*renewed_cancellations(log, authority, statement.serial, now), *records)
        return records

    def note_log_problems(self, log: "VerifiedLog") -> None:
        """Report forks and gaps."""
        for fork in log.log.open_forks:
            self.note(fork.line)
        if log.waiting:
            self.note(
                f"{log.waiting} records are waiting for an earlier record that this agent lacks"
            )

    def submit(self, statement: "OperatorStatement", *, by_authority: bool = False) -> list[str]:
        """Sign a statement as the next log record and submit it; return the agent's summaries."""
        from esnode.sdk.base.log import post_records

        log = self.read_log()
        self.note_log_problems(log)
        return post_records(self.endpoint, self.sign(log, statement, by_authority=by_authority))

    def endpoint_for(self, *, via: str, to: str) -> "AgentEndpoint":
        """Return an endpoint for node `to`, reached through this agent, which is node `via`."""
        if via == to:
            return self.endpoint
        return replace(self.endpoint, wrap=partial(self._seal, via, to))

    def _seal(
        self, via: str, to: str, path: str, body: Mapping[str, object] | None
    ) -> Mapping[str, object]:
        import secrets

        import msgspec

        from esnode.jobs.cluster.queries.forwarding_wire import JobRequest, seal

        request = JobRequest(
            via=via,
            to=to,
            path=path,
            body=None if body is None else json.dumps(body),
            at_unix_seconds=unix_seconds(),
            nonce=secrets.token_hex(16),
        )
        return dict(msgspec.to_builtins(seal(request, self._forwarding_keys)))

    @cached_property
    def _forwarding_keys(self) -> "OperatorKeys | None":
        """The named operator key, or the user's key for this cluster if there is one."""
        from cluster.base.files import CredentialsError, authority_folder, is_present
        from cluster.identity.credentials import load_operator
        from esnode.client.routes import fetch
        from esnode.model.routes.cluster import CLUSTER_STATUS

        if self._operator_dir is not None:
            return self.keys.operator_keys
        status = fetch(self.endpoint, CLUSTER_STATUS, timeout_seconds=STATUS_SECONDS)
        path = authority_folder(config_home(), ClusterName(status["cluster"]["name"]))
        try:
            return load_operator(path).operator_keys if is_present(path) else None
        except (CredentialsError, OSError) as error:
            self.note(f"continuing without the operator key: {error}")
            return None
