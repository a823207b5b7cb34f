"""`esnode cluster issuer`: `make` runs where the authority key is, `install` on a member.

An *issuer* is a delegated key with which a member renews the certificates of its rack's nodes, so
that the authority key, the root key of the cluster, can stay offline.
"""

import json
import sys

import click

from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.files import read_file
from esnode.base.inputs.ranges import expand_names
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import (
    control_endpoint,
    exits_on_error,
    load_operator_folder,
    note,
    with_operator_folder,
)
from esnode.cli.shared.text import echo
from esnode.sdk.base.keys import require_authority
from esnode.views.text.cluster_text import utc_time

_TEXT_BYTES_MAX = 16_384


@click.group(cls=CommandGroup)
def issuer() -> None:
    """Delegate certificate renewal to selected members.

    Node certificates expire after at most two years. With one or two issuers per rack, agents renew
    automatically 60 days before expiry. An issuer can only renew a member's certificate with the
    same key, name, rack and roles; it cannot admit nodes.

    \b
    esnode cluster issuer make --rack r01 | ssh gpu-01 sudo esnode cluster issuer install
    """


@issuer.command()
@click.option(
    "--rack", "racks", multiple=True, required=True, help="Rack whose certificates it renews."
)
@with_operator_folder
@click.pass_context
@exits_on_error
def make(
    ctx: click.Context, racks: tuple[str, ...], operator_dir: str | None, cluster_name: str | None
) -> None:
    """Print the certificate and key of a new issuer.

    The output is a secret, valid for ten years. Requires the authority key. Revoke an issuer
    with `esnode cluster revoke`.

    \b
    esnode cluster issuer make --rack r01 --rack r02 > issuer.pem
    """
    from cluster.base.ids import parse_rack
    from esnode.sdk.cluster.authority import create_issuer

    path, credentials = load_operator_folder(operator_dir, cluster_name)
    authority = require_authority(path, credentials, "it is required to create an issuer")
    keys, text = create_issuer(
        authority, tuple(parse_rack(rack) for rack in dict.fromkeys(expand_names(racks)))
    )
    expiry = utc_time(keys.rights.window.end_unix_seconds)
    note(
        f"renews members of {', '.join(keys.rights.racks)}, until {expiry}; serial "
        f"{keys.rights.serial:x}"
    )
    echo(text.decode(), nl=False)


@issuer.command()
@click.argument("file", metavar="[FILE]", default="-")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.cluster_issuer/1).")
@click.pass_context
@exits_on_error
def install(ctx: click.Context, file: str, as_json: bool) -> None:
    """Install the output of `issuer make` in the local agent.

    \b
    esnode cluster issuer install issuer.pem
    """
    from esnode.client.routes import fetch
    from esnode.model.routes.cluster import INSTALL_ISSUER

    if file == "-" and sys.stdin.isatty():
        fail("give the FILE that `esnode cluster issuer make` printed", code=EXIT_USAGE)
    source = "<stdin>" if file == "-" else file
    try:
        text = read_file(file, _TEXT_BYTES_MAX)
    except BadDocument as error:
        fail(f"{source}: {error}", code=EXIT_USAGE)
    if not text.strip():
        fail(f"{source}: is empty", code=EXIT_USAGE)
    installed = fetch(control_endpoint(ctx), INSTALL_ISSUER, body={"issuer": text})
    for warning in installed.get("warnings", ()):
        note(f"warning: {warning}")
    if as_json:
        echo(json.dumps(installed, indent=2))
        return
    echo(
        f"this machine renews members of {', '.join(installed['racks'])} until "
        f"{installed['ends_at']}"
    )
