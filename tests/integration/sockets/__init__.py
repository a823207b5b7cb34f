"""Tests of the UDP and TLS transports over real sockets on loopback."""
