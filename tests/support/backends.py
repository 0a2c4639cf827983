"""Servers that stand for tasks: HTTP/1.1, WebSockets and gRPC. The last two are from other projects."""

import asyncio
import contextlib
import hashlib
import json
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import grpc  # type: ignore[import-untyped,import-not-found,unused-ignore]
import websockets  # type: ignore[import-not-found,unused-ignore]

SHUTDOWN_POLL_SECONDS = 0.05
PAGE = b"""<!doctype html><script>
const socket = new WebSocket(`wss://${location.host}/socket`);
socket.onopen = () => socket.send(`${location.protocol} ${performance.getEntriesByType("navigation")[0].nextHopProtocol}`);
socket.onmessage = event => fetch(`/seen?${encodeURIComponent(event.data)}`);
</script>"""


class HttpTask(ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 1024

    def __init__(self, address: str, port: int, behaviour: str = "answer") -> None:
        """`behaviour`: answer, drop (close the connection after a request) or hang."""
        super().__init__((address, port), Handler)
        self.behaviour = behaviour
        self.requests: list[str] = []
        self.resume = threading.Event()
        threading.Thread(target=self.serve_forever, args=[SHUTDOWN_POLL_SECONDS], daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.resume.set()
        self.shutdown()
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: HttpTask

    def log_message(self, *_: Any) -> None:
        pass

    def chunks(self) -> Iterator[bytes]:
        if "Transfer-Encoding" not in self.headers:
            yield self.rfile.read(int(self.headers.get("Content-Length", 0)))
            return
        while size := int(self.rfile.readline(), 16):
            yield self.rfile.read(size)
            self.rfile.readline()
        self.rfile.readline()

    def stream(self, chunks: Iterator[bytes]) -> None:
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        for chunk in chunks:
            self.wfile.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))
        self.wfile.write(b"0\r\n\r\n")

    def events(self) -> Iterator[bytes]:
        yield b"data: first\n\n"
        self.server.resume.wait()
        yield b"data: second\n\n"

    def do_GET(self) -> None:
        self.server.requests.append(f"{self.command} {self.path}")
        if self.path == "/events":
            return self.stream(self.events())
        if self.path == "/duplex":
            return self.stream(self.chunks())
        digest = hashlib.sha256(b"".join(self.chunks())).hexdigest()
        if self.server.behaviour == "hang":
            self.server.resume.wait()
        if self.server.behaviour != "answer":
            self.close_connection = True
            # The proxy may have left a task that hangs.
            with contextlib.suppress(OSError):
                self.connection.shutdown(socket.SHUT_RDWR)
            return
        seen = {"port": self.server.server_port, "path": self.path, "headers": dict(self.headers), "digest": digest}
        body = PAGE if self.path == "/page" else json.dumps(seen).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_HEAD = do_POST = do_GET


@contextlib.contextmanager
def serve_websockets(address: str, port: int) -> Iterator[None]:
    is_over = threading.Event()

    async def echo(connection: Any) -> None:
        async for message in connection:
            await connection.send(message)

    async def serve() -> None:
        async with websockets.serve(echo, address, port):
            await asyncio.to_thread(is_over.wait)

    threading.Thread(target=lambda: asyncio.run(serve()), daemon=True).start()
    try:
        yield
    finally:
        is_over.set()


def serve_grpc(address: str, port: int) -> Any:
    def echo(messages: Iterator[bytes], context: Any) -> Iterator[bytes]:
        yield from messages
        context.abort(grpc.StatusCode.ABORTED, "in the trailers")

    server = grpc.server(ThreadPoolExecutor(4))
    methods = {"Echo": grpc.stream_stream_rpc_method_handler(echo)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test.Service", methods)])
    server.add_insecure_port(f"{address}:{port}")
    server.start()
    return server
