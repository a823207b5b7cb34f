"""The HTTP API, served by hypercorn and Quart-Trio over TCP and on the control socket."""
