"""Stands in for ssh.exe: connects its standard streams to the loopback port in RELAY_PORT."""

import os
import socket
import sys
import threading

connection = socket.create_connection(("127.0.0.1", int(os.environ["RELAY_PORT"])))


def send() -> None:
    for line in sys.stdin.buffer:
        connection.sendall(line)
    connection.shutdown(socket.SHUT_WR)


threading.Thread(target=send, daemon=True).start()
while data := connection.recv(65536):
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()
os._exit(0)
