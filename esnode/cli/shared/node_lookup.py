"""Resolves node names, IDs and serials; exits if the input is unknown or ambiguous."""

from esnode.cli.shared.exits import exiting
from esnode.sdk._base import nodes
from esnode.sdk._base.nodes import PREFIX_DIGITS_MIN as PREFIX_DIGITS_MIN
from esnode.sdk._base.nodes import named_nodes as named_nodes
from esnode.sdk._base.nodes import node_id_of as node_id_of

find_node = exiting(nodes.find_node)
serial_of = exiting(nodes.serial_of)
invite_serial_of = exiting(nodes.invite_serial_of)
parse_serial = exiting(nodes.parse_serial)
