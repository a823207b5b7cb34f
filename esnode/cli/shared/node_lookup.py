"""Resolves node names, IDs and serials; exits if the input is unknown or ambiguous."""

from esnode.cli.shared.exits import exiting
from esnode.sdk.base import nodes

find_node = exiting(nodes.find_node)
serial_of = exiting(nodes.serial_of)
invite_serial_of = exiting(nodes.invite_serial_of)
parse_serial = exiting(nodes.parse_serial)
