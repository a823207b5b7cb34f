"""The `esnode cluster` command group."""

import click

from esnode.cli.shared.lazy import LazyCommands

COMMANDS = {
    "init": "esnode.cli.cluster.bootstrap:init",
    "invite": "esnode.cli.cluster.bootstrap:invite",
    "join": "esnode.cli.cluster.join:join",
    "auto-join": "esnode.cli.cluster.auto_join:auto_join",
    "kubernetes": "esnode.cli.cluster.kubernetes:kubernetes",
    "status": "esnode.cli.cluster.status:status",
    "alerts": "esnode.cli.cluster.alerts:alerts",
    "events": "esnode.cli.cluster.events:events",
    "leave": "esnode.cli.cluster.join:leave",
    "renew": "esnode.cli.cluster.join:renew",
    "issuer": "esnode.cli.cluster.issuer:issuer",
    "drain": "esnode.cli.cluster.drain:drain",
    "undrain": "esnode.cli.cluster.drain:undrain",
    "freeze": "esnode.cli.cluster.freeze:freeze",
    "unfreeze": "esnode.cli.cluster.freeze:unfreeze",
    "approve": "esnode.cli.cluster.admission:approve",
    "recover": "esnode.cli.power.recover_node:recover",
    "revoke": "esnode.cli.cluster.admission:revoke",
    "operator": "esnode.cli.cluster.operators:operator",
    "log": "esnode.cli.cluster.operators:log",
    "show-certificate": "esnode.cli.cluster.certificate:show_certificate",
}
"""The location of each command, as ``module:attribute``."""

SUMMARIES = {
    "init": "Create a cluster with this machine as its first node.",
    "invite": "Print a join token for a rack.",
    "join": "Join a cluster, or rejoin after leaving.",
    "auto-join": "Join the rack named by a Kubernetes node label.",
    "kubernetes": "Set up and remove a cluster that runs on Kubernetes.",
    "status": "Show the cluster, its racks and its nodes.",
    "alerts": "List every active condition and firing policy, worst first.",
    "events": "Show what happened, on all nodes.",
    "leave": "Leave the cluster gracefully.",
    "renew": "Renew this node's certificate, keeping its key.",
    "issuer": "Delegate certificate renewal to selected members.",
    "drain": "Migrate all jobs off a node and keep new jobs away.",
    "undrain": "Allow a drained node to run jobs again.",
    "freeze": "Fix all GPU limits and stop automatic actions.",
    "unfreeze": "Resume power trading and automatic actions.",
    "approve": "Approve a pending node join request.",
    "recover": "Free a dead node's watts and name, and resume its jobs.",
    "revoke": "Revoke a node's key or a single certificate.",
    "operator": "List, add and remove operators.",
    "log": "Check the signed operator log for forks and gaps.",
    "show-certificate": "Show a node, operator or authority certificate.",
}
"""The one-line help of each command, so that listing the commands imports none of them."""

_SECTIONS = {
    "Inspect": ("status", "alerts", "events"),
    "Add nodes": ("init", "invite", "join", "approve", "auto-join", "kubernetes"),
    "Take nodes out": ("drain", "undrain", "leave", "recover"),
    "Stop automatic control": ("freeze", "unfreeze"),
    "Keys and certificates": ("operator", "revoke", "renew", "issuer", "show-certificate", "log"),
}


@click.group(
    cls=LazyCommands,
    places=COMMANDS,
    summaries=SUMMARIES,
    sections=_SECTIONS,
    advanced=("auto-join", "issuer", "show-certificate", "log"),
)
def cluster() -> None:
    """Create, inspect and operate a cluster.

    There is no central server: agents gossip with each other, and any agent can be queried.

    \b
    On the first machine, where an agent runs:
      esnode cluster init lab                      keys, and this machine as the first node
      esnode cluster invite --rack r01 --ttl 24h   prints a token: one line, a secret
    On each further machine:
      esnode cluster join < token                  the agent need not be running
    On any of them:
      esnode cluster status

    Changes go through the agent's control socket, and need an operator key, root or the group
    esnode. Exit codes: 0 healthy, 1 degraded or failed, 2 usage error or no cluster, 3 agent
    unreachable, 4 permission denied, 5 partitioned from the rest of the cluster.
    """
