"""A ping for tests that must lose no packet. Its arguments are ADDRESS, INTERVAL and DURATION.

BusyBox's ping has a small receive buffer, which all ICMP traffic of its namespace fills. It
therefore loses replies when it waits for a CPU. The ping of iputils spins at short intervals.
"""
import os
import select
import socket
import struct
import sys
import time

SO_RCVBUFFORCE = 33
BUFFER_BYTES = 16 * 1024 * 1024
HEADER = struct.Struct("!BBHHHI")


def build_request(kind: int, identifier: int, number: int) -> bytes:
    """Returns an echo request. Its payload is the whole number, because the sequence wraps."""
    total = sum(struct.unpack("!6H", HEADER.pack(kind, 0, 0, identifier, number & 0xFFFF, number)))
    while total > 0xFFFF:
        total = (total & 0xFFFF) + (total >> 16)
    return HEADER.pack(kind, 0, ~total & 0xFFFF, identifier, number & 0xFFFF, number)


def main(address: str, interval: float, duration: float) -> None:
    is_ipv6 = ":" in address
    request, reply = (128, 129) if is_ipv6 else (8, 0)
    family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
    protocol = socket.IPPROTO_ICMPV6 if is_ipv6 else socket.IPPROTO_ICMP
    raw = socket.socket(family, socket.SOCK_RAW, protocol)
    raw.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
    identifier = os.getpid() & 0xFFFF
    due = time.monotonic()
    end = due + duration
    number = 0
    while due < end:
        if time.monotonic() >= due:
            raw.sendto(build_request(request, identifier, number), (address, 0))
            number += 1
            due = time.monotonic() + interval
        if not select.select([raw], [], [], max(0.0, due - time.monotonic()))[0]:
            continue
        packet = raw.recv(2048)
        # An IPv4 socket also returns the IP header.
        message = packet if is_ipv6 else packet[(packet[0] & 15) * 4:]
        if len(message) != HEADER.size:
            continue
        kind, _, _, sender, _, answered = HEADER.unpack(message)
        if kind == reply and sender == identifier:
            print(f"reply: seq={answered} from {address}", flush=True)


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]), float(sys.argv[3]))
