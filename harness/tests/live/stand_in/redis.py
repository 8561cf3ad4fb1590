"""The part of redis-py that the edits of the example adapter use.

The tests start that adapter hundreds of times, and importing redis-py takes five times as long as
the rest of a start.
"""

import socket

__version__ = "(stand-in)"


class RedisError(Exception):
    pass


class ConnectionError(RedisError):
    pass


class Redis:
    def __init__(self, address, timeout, db):
        self.address, self.timeout, self.db = address, timeout, db
        # A pool, because some edits send commands from several threads.
        self.idle = []

    @classmethod
    def from_url(cls, url, socket_timeout, db=0):
        host, port = url.split("/")[2].rsplit(":", 1)
        return cls((host.encode(), int(port)), socket_timeout, db)

    def set(self, key, value, nx=False, px=None, ex=None):
        expiry = ["PX", px] if px else ["EX", ex]
        return self.execute("SET", key, value, *expiry, *(["NX"] if nx else []))

    def delete(self, key):
        return self.execute("DEL", key)

    def close(self):
        self.idle.clear()

    def __getattr__(self, command):
        return lambda *args: self.execute(command.upper(), *args)

    def execute(self, *words):
        """Returns the reply. After an error, the connection is not used again."""
        try:
            stream = self.take_connection()
            reply = call(stream, *words)
        except TimeoutError as error:
            raise RedisError(error) from error
        except OSError as error:
            raise ConnectionError(error) from error

        self.idle.append(stream)
        return reply

    def take_connection(self):
        try:
            return self.idle.pop()
        except IndexError:
            with socket.create_connection(self.address, self.timeout) as connection:
                stream = connection.makefile("rwb")

        if self.db:
            call(stream, "SELECT", self.db)
        return stream


def call(stream, *words):
    stream.write(b"*%d\r\n" % len(words))
    for word in words:
        encoded = str(word).encode()
        stream.write(b"$%d\r\n%s\r\n" % (len(encoded), encoded))
    stream.flush()

    line = stream.readline()
    kind, rest = line[:1], line[1:-2]
    match kind:
        case b"+":
            return rest
        case b":":
            return int(rest)
        case b"$":
            return None if rest == b"-1" else stream.read(int(rest) + 2)[:-2]
        case b"-":
            raise RedisError(rest.decode())
    raise ConnectionError(f"unexpected reply {line!r}")
