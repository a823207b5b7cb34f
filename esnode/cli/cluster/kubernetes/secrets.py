"""`esnode cluster kubernetes secrets`: invites, issuers and a restricted operator key."""

import base64
import json

import click

from cluster.base.ids import parse_rack
from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.ranges import expand_names
from esnode.cli.cluster.admission import operator_session
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.options import (
    exits_on_error,
    load_operator_folder,
    note,
    now_unix_seconds,
    with_operator_folder,
    with_socket,
)
from esnode.cli.shared.text import echo
from esnode.config.cluster_port import with_cluster_port
from esnode.sdk.base.keys import require_authority
from esnode.sdk.cluster.helm_secrets import (
    check_invite_lifetime,
    invite_files,
    operator_files,
    split_files,
)
from esnode.views.text.cluster_text import utc_time

_CHART_SECRETS = 10
"""The default of `cluster.inviteSecretCount`."""


@click.command()
@click.option(
    "--rack",
    "racks",
    multiple=True,
    required=True,
    metavar="RACK",
    help="Repeat for every rack. The output replaces the previous Secrets.",
)
@click.option("--founder", metavar="NODE", help="For a new cluster: any node of the first rack.")
@click.option("--namespace", "-n", default="esnode", show_default=True, help="Of the release.")
@click.option("--ttl", default="365d", show_default=True, help="Lifetime of the invites.")
@click.option(
    "--seed",
    "seeds",
    multiple=True,
    metavar="HOST[:PORT]",
    help="Address of a member. Needed only if the chart's gate is off.",
)
@click.option(
    "--site-key",
    "is_for_site",
    is_flag=True,
    help="Do not restrict the operator key to racks, so that it can apply rows and feeds.",
)
@with_socket
@with_operator_folder
@click.pass_context
@exits_on_error
def secrets(
    ctx: click.Context,
    /,
    racks: tuple[str, ...],
    founder: str | None,
    namespace: str,
    ttl: str,
    seeds: tuple[str, ...],
    is_for_site: bool = False,
    **keys: str | None,
) -> None:
    """Print the namespace and the Secrets that the Helm chart needs.

    They hold an invite and a certificate issuer for each rack, and an operator key that may change
    only the power of those racks. The authority key and your own key stay on this machine.

    Run it again, without --founder, to add a rack or to replace the invites before they expire.
    The new operator key is then registered with the running cluster through kubectl.

    \b
    esnode cluster kubernetes secrets --rack r01 --founder gpu-01 | kubectl apply -f -
    esnode cluster kubernetes secrets --rack r01 --rack r02 | kubectl apply -f -
    """
    names = tuple(dict.fromkeys(parse_rack(name) for name in expand_names(racks)))
    ttl_seconds = int(seconds_of("--ttl", ttl))
    check_invite_lifetime(ttl_seconds)
    path, credentials = load_operator_folder(keys["operator_dir"], keys["cluster_name"])
    authority = require_authority(path, credentials, "it is required to invite nodes")
    seeds = tuple(with_cluster_port(seed) for seed in seeds)
    invites = invite_files(authority, names, founder, ttl_seconds, seeds)
    session = None
    if founder is None:
        socket_path = keys["socket_path"] or f"kubernetes://{namespace}"
        session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], socket_path)
    files, lines = operator_files(authority, () if is_for_site else names, session)
    note("\n".join(lines))
    first, *more = split_files(invites)
    if len(more) >= _CHART_SECRETS:
        note(f"install the chart with --set cluster.inviteSecretCount={len(more) + 1}")
    labels = {"pod-security.kubernetes.io/enforce": "privileged"}
    items = [
        {
            "apiVersion": "v1",
            "kind": "Namespace",
            "metadata": {"name": namespace, "labels": labels},
        },
        _secret(namespace, "esnode-invites", first),
        *(
            _secret(namespace, f"esnode-invites-{number}", part)
            for number, part in enumerate(more, 2)
        ),
        _secret(namespace, "esnode-operator", files),
    ]
    note(
        f"invites to {shortened_list(names)} expire at {utc_time(now_unix_seconds() + ttl_seconds)}"
    )
    echo(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}, indent=2))


def _secret(namespace: str, name: str, files: dict[str, bytes]) -> dict[str, object]:
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name, "namespace": namespace},
        "data": {key: base64.b64encode(data).decode() for key, data in files.items()},
    }
