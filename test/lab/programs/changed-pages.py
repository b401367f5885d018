"""Sends bytes to port 443 with sendfile, and then overwrites the pages of the packets."""
import os
import socket
import sys

address, sent, written = sys.argv[1], bytes.fromhex(sys.argv[2]), bytes.fromhex(sys.argv[3])
file = os.memfd_create("hello")
os.write(file, sent)
with socket.create_connection((address, 443), timeout=30) as connection:
    os.sendfile(connection.fileno(), file, 0, len(sent))
    os.pwrite(file, written, 0)
