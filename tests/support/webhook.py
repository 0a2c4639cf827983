"""A receiver of the notices that managers send to a webhook."""

import contextlib
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from support.cluster import Cluster
from support.waiting import wait_until


class Receiver(ThreadingHTTPServer):
    """Receives notices. It answers with `status`, and keeps all of them."""

    class Handler(BaseHTTPRequestHandler):
        server: "Receiver"

        def do_POST(self) -> None:
            notice = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            status = self.server.status
            self.server.notices.append(notice | {"status": status, "header": self.headers["Webhook-Id"]})
            self.send_response(status)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.status = 204
        self.notices: list[Any] = []
        self.url = f"http://127.0.0.1:{self.server_port}/hook?token=hidden"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def wait_for(self, kind: str, subject: str, status: int = 204) -> Any:
        def found() -> list[Any]:
            return [it for it in self.notices if (it["type"], it["subject"], it["status"]) == (kind, subject, status)]

        return wait_until(f"the webhook gets {kind} about {subject}", found)[0]


@contextlib.contextmanager
def webhook_of(cluster: Cluster) -> Iterator[Receiver]:
    """Provides a receiver, which gets no notice that was waiting for an earlier one."""
    with Receiver() as receiver:
        try:
            cluster.goatctl("cluster", "webhook", "set", receiver.url)
            yield receiver
            cluster.goatctl("cluster", "webhook", "rm")
        finally:
            receiver.shutdown()
