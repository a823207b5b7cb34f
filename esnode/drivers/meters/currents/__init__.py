"""Reads the currents of a PDU's input lines and banks, apart from its watts."""
