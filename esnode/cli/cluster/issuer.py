"""`esnode cluster issuer`: members that renew the certificates of others.

Its own file because its two halves run on two machines: the operator's, which has the authority's
key, and the chosen member's.
"""

import json
import sys

import click

from esnode.cli.shared.cluster_text import utc_time
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.options import (
    control_door,
    load_operator_folder,
    note,
    now_unix_seconds,
    random_bytes,
    tells_errors_in_one_line,
    with_operator_folder,
)
from esnode.cli.shared.text import say
from esnode.inputs.errors import BadDocument
from esnode.inputs.files import read_file

_TEXT_BYTES_MAX = 16_384


@click.group()
def issuer() -> None:
    """Let chosen members renew the others' certificates.

    A node's certificate ends after two years at most. With one or two such members in each rack
    nobody has to think of it: agents ask them 60 days before. They can give a member a new
    certificate for its own key, name, rack and roles, and nothing else; they let nobody in.

    \b
    esnode cluster issuer make --rack r01 | ssh gpu-01 sudo esnode cluster issuer install
    """


@issuer.command()
@click.option("--rack", "racks", multiple=True, required=True, help="Whose nodes it renews.")
@with_operator_folder
@click.pass_context
@tells_errors_in_one_line
def make(
    ctx: click.Context, racks: tuple[str, ...], operator_dir: str | None, cluster_name: str | None
) -> None:
    """Print the certificate and key for a member that renews others.

    They are the only thing on standard output, and a secret. Needs the authority's key. To take
    them back: `esnode cluster revoke`.

    \b
    esnode cluster issuer make --rack r01 --rack r02 > issuer.pem
    """
    from cluster.base.ids import parse_rack
    from cluster.identity.credentials import print_issuer
    from cluster.identity.enrolment import delegate_issuer

    path, folder = load_operator_folder(operator_dir, cluster_name)
    if folder.authority_keys is None:
        fail(f"{path}: authority.key is not here; it alone makes issuers", code=EXIT_USAGE)
    made = delegate_issuer(
        folder.authority_keys,
        tuple(parse_rack(rack) for rack in dict.fromkeys(racks)),
        now_unix_seconds=now_unix_seconds(),
        random_bytes=random_bytes,
    )
    ends = utc_time(made.rights.window.end_unix_seconds)
    note(f"renews members of {', '.join(made.rights.racks)}, until {ends}; serial "
         f"{made.rights.serial:x}")  # fmt: skip
    say(print_issuer(made).decode(), nl=False)


@issuer.command()
@click.argument("file", metavar="[FILE]", default="-")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.cluster_issuer/1).")
@click.pass_context
@tells_errors_in_one_line
def install(ctx: click.Context, file: str, as_json: bool) -> None:
    """Have this machine's agent renew others, with what `make` printed.

    \b
    esnode cluster issuer install issuer.pem
    """
    from esnode.client import ask

    if file == "-" and sys.stdin.isatty():
        fail("give the FILE that `esnode cluster issuer make` printed", code=EXIT_USAGE)
    source = "<stdin>" if file == "-" else file
    try:
        text = read_file(file, _TEXT_BYTES_MAX)
    except BadDocument as error:
        fail(f"{source}: {error}", code=EXIT_USAGE)
    if not text.strip():
        fail(f"{source}: is empty", code=EXIT_USAGE)
    installed = ask(
        control_door(ctx),
        "/v1/control/cluster/issuer",
        schema="esnode.cluster_issuer/",
        order={"issuer": text},
    )
    if as_json:
        say(json.dumps(installed, indent=2))
        return
    say(f"this machine renews members of {', '.join(installed['racks'])} until "
               f"{installed['ends_at']}")  # fmt: skip
