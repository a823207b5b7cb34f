"""Resolves node names, IDs and serials; exits if the input is unknown or ambiguous."""

from esnode.cli.shared.exits import exiting
from esnode.sdk import _nodes
from esnode.sdk._nodes import PREFIX_DIGITS_MIN as PREFIX_DIGITS_MIN
from esnode.sdk._nodes import named_nodes as named_nodes
from esnode.sdk._nodes import node_id_of as node_id_of

find_node = exiting(_nodes.find_node)
serial_of = exiting(_nodes.serial_of)
invite_serial_of = exiting(_nodes.invite_serial_of)
parse_serial = exiting(_nodes.parse_serial)
