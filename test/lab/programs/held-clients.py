"""Many simultaneous TCP connections: `serve PORT` echoes, and `hold ADDRESS PORT COUNT` connects.

The clients print how many of them get an echo, at the start and for each line of the input.
"""
import resource
import selectors
import signal
import socket
import sys

LIFETIME_S = 600


def serve(port: int) -> None:
    server = socket.create_server(("", port), backlog=4096)
    selector = selectors.DefaultSelector()
    selector.register(server, selectors.EVENT_READ)
    print("listening", flush=True)
    while True:
        for key, _ in selector.select():
            peer = key.fileobj
            if peer is server:
                selector.register(server.accept()[0], selectors.EVENT_READ)
                continue
            try:
                is_open = peer.send(peer.recv(1)) > 0
            except ConnectionError:
                is_open = False
            if not is_open:
                selector.unregister(peer)
                peer.close()


def echoes(client: socket.socket) -> bool:
    try:
        client.send(b"x")
        return client.recv(1) == b"x"
    except ConnectionError:
        return False


def hold(address: str, port: int, count: int) -> None:
    clients = []
    for _ in range(count):
        try:
            client = socket.create_connection((address, port))
        except ConnectionResetError:
            continue
        if echoes(client):
            clients.append(client)
    while True:
        print(sum(map(echoes, clients)), flush=True)
        if not sys.stdin.readline():
            return


if __name__ == "__main__":
    signal.alarm(LIFETIME_S)
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    if sys.argv[1] == "serve":
        serve(int(sys.argv[2]))
    else:
        hold(sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
