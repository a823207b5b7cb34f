"""Fault simulation of the real job migration protocol and journal."""
