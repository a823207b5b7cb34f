"""UDP datagrams and mutually authenticated TLS streams between nodes."""
