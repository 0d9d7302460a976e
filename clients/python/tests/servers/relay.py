"""A TCP relay in front of a server, which a test switches off and on."""

import re
import socket
from contextlib import suppress
from threading import Thread


class Relay:
    """It starts switched off, and then closes each connection at once."""

    def __init__(self, url):
        self._port = int(re.search(r"127\.0\.0\.1:(\d+)", url)[1])
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets = []
        self.is_up = False
        self.url = url.replace(f":{self._port}", f":{self._listener.getsockname()[1]}")
        Thread(target=self._accept, daemon=True).start()

    def cut(self):
        self.is_up = False
        while self._sockets:
            _close(self._sockets.pop())

    def close(self):
        _close(self._listener)
        self.cut()

    def _accept(self):
        with suppress(OSError):
            while True:
                pair = [self._listener.accept()[0], socket.create_connection(("127.0.0.1", self._port))]
                self._sockets += pair
                for ends in pair, pair[::-1]:
                    Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source, target):
        with suppress(OSError):
            while self.is_up and (data := source.recv(65536)):
                target.sendall(data)
        _close(target)


def _close(connection):
    with connection, suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
