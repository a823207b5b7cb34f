"""Reads profile files, and sends policy requests to the agent."""

import functools
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import click

from cluster.base.structs import dataclass
from esnode.base.inputs.errors import BadDocument
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.options import control_endpoint, exits_on_error, with_socket
from esnode.model.documents.policies import PolicyChange, StoredRevision
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.model.routes.control import APPLY_POLICY, DELETE_POLICY, POLICY_HISTORY
from esnode.model.routes.route import Query, Route

if TYPE_CHECKING:
    from esnode.cli.cluster.admission import OperatorSession
    from esnode.client import AgentEndpoint
    from esnode.control.policy.model import Profile

TIMEOUT_SECONDS = 30.0

with_json = click.option("--json", "as_json", is_flag=True, help="As JSON.")
with_yes = click.option("-y", "--yes", "is_sure", is_flag=True, help="Skip confirmation.")


def read_profile(path: str) -> tuple[str, Profile]:
    """Return a file's text and profile. Raises `BadDocument`."""
    from esnode.base.inputs.files import read_file
    from esnode.control.policy.parser import PROFILE_BYTES_MAX, parse_profile

    text = read_file(path, PROFILE_BYTES_MAX)
    return text, parse_profile(text)


def profile_or_exit(*paths: str | None) -> tuple[str, Profile]:
    """Read the one file that was named, or exit with a usage error."""
    named = [path for path in paths if path is not None]
    if len(named) != 1:
        raise click.UsageError("Name one profile FILE.")
    try:
        return read_profile(named[0])
    except BadDocument as error:
        fail(f"{named[0]}: {error}", code=EXIT_USAGE)


def fetch(
    endpoint: AgentEndpoint, path: str, schema: str, body: Mapping[str, object] | None = None
) -> dict[str, Any]:
    """GET `path`, or POST `body` to it. `schema` is the NAME in `esnode.NAME/VERSION`."""
    from esnode.client import request_document

    with _exit_if_unsupported():
        return request_document(
            endpoint, path, schema=f"esnode.{schema}/", order=body, timeout_seconds=TIMEOUT_SECONDS
        )


def fetch_or_exit[Document](
    endpoint: AgentEndpoint,
    route: Route[Document],
    body: Mapping[str, object] | None = None,
    query: Query | None = None,
) -> Document:
    """Call a route, and exit if the agent is too old for profiles."""
    from esnode.client import routes

    with _exit_if_unsupported():
        return routes.fetch(
            endpoint, route, query=query, body=body, timeout_seconds=TIMEOUT_SECONDS
        )


@contextmanager
def _exit_if_unsupported() -> Iterator[None]:
    from esnode.client import AgentRefused

    try:
        yield
    except AgentRefused as error:
        if error.status == 404 and not error.code:
            fail("The agent does not support efficiency profiles; upgrade it.", code=EXIT_USAGE)
        raise


def fetch_revisions(endpoint: AgentEndpoint, name: str | None) -> list[StoredRevision]:
    """Return the revisions of one profile, or of all, oldest first."""
    revisions = fetch_or_exit(endpoint, POLICY_HISTORY)["revisions"]
    return [revision for revision in revisions if name in (None, revision["name"])]


class _ClusterChange(PolicyChange, StoredRevision):
    """The revision of a cluster profile, which is read back from the history."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """The target of a change: this node, or with an operator's key the whole cluster."""

    endpoint: AgentEndpoint
    operator: OperatorSession | None

    def __str__(self) -> str:
        return f"cluster {self.operator.keys.authority.name}" if self.operator else "this node"

    def revisions(self, name: str) -> list[StoredRevision]:
        """Return the profile's revisions in this scope, oldest first."""
        source = "cluster" if self.operator else "local"
        return [item for item in fetch_revisions(self.endpoint, name) if item["source"] == source]

    def store(self, name: str, text: str) -> PolicyChange:
        """Apply a profile, or delete it if the text is empty. Return the revision."""
        from esnode.federation.profile_records import TEXT_BYTES_MAX, encode_profile_record

        if self.operator is None:
            route, body = (
                (APPLY_POLICY, {"text": text}) if text else (DELETE_POLICY, {"name": name})
            )
            return fetch_or_exit(self.endpoint, route, body)
        if len(text.encode()) > TEXT_BYTES_MAX:
            limit = f"{TEXT_BYTES_MAX // 1024} KiB"
            fail(f"A cluster profile is limited to {limit}; split the file.", code=EXIT_USAGE)
        current = next((revision["text"] for revision in reversed(self.revisions(name))), "")
        if not text and not current:
            fail(f"No profile {name!r} in {self}; see `esnode policy status`.", code=EXIT_USAGE)
        # The record would change nothing if the newest revision has this text.
        if text != current:
            self.operator.submit(encode_profile_record(name, text))
        change: _ClusterChange = {"schema": APPLY_POLICY.schema, **self.revisions(name)[-1]}
        return change


def with_scope(command: Callable[..., None]) -> Callable[..., None]:
    """Add --cluster and its key options, and pass a `Scope` as the first argument."""

    @click.option("--cluster", is_flag=True, help="On every node, signed with the operator key.")
    @click.option("--operator-dir", metavar="DIR", help="Default: ~/.config/esnode/CLUSTER.")
    @with_socket
    @exits_on_error
    @functools.wraps(command)
    def run(
        cluster: bool, operator_dir: str | None, socket_path: str | None, **arguments: Any
    ) -> None:
        ctx = click.get_current_context()
        operator = None
        endpoint = control_endpoint(ctx, socket_path)
        if cluster:
            from esnode.cli.cluster.admission import operator_session

            name = fetch_or_exit(endpoint, CLUSTER_STATUS)["cluster"]["name"]
            operator = operator_session(ctx, operator_dir, name, socket_path)
            operator.status()
        elif operator_dir is not None:
            raise click.UsageError("--operator-dir needs --cluster.")
        command(Scope(endpoint=endpoint, operator=operator), **arguments)

    return run
