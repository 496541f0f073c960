"""A web service on loopback that repeats each request in its answer, and counts them."""

import contextlib
import json
import math
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

KEY = "a-made-up-key-for-monday"
OTHER_KEY = "a-made-up-key-for-tuesday"


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        service = self.server
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0)).decode()
        with service.lock:
            status = service.status_for(self.path) if service.paid < service.credit else 503
            service.paid += status == 200
            service.after_answer()
        if status is None:
            return
        text = f"{self.path} {self.headers.get('Language')} {body}"
        content = json.dumps({"text": text})
        answer = {  # in the shapes of openai and anthropic at once
            "text": text,
            "choices": [
                {
                    "index": 0,
                    "finish_reason": "stop",
                    "message": {"role": "assistant", "content": content},
                }
            ],
            "content": [{"type": "text", "text": text}],
        }
        data = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_POST

    def log_message(self, *_):
        pass


class Service(ThreadingHTTPServer):
    """`paid` counts its answers. Once that has reached `credit`, it gives the status 503.

    `status_for` returns the status for a path, or None to break the connection.
    """

    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.lock, self.paid, self.credit = threading.Lock(), 0, math.inf
        self.after_answer = lambda: None
        self.status_for = lambda _: 200

    def handle_error(self, *_):  # a killed client
        pass

    def cost_of(self, call):
        """Return the result of `call()`, and how many answers it has taken."""
        before = self.paid
        return call(), self.paid - before


@contextlib.contextmanager
def running_service():
    with Service() as service:
        thread = threading.Thread(target=service.serve_forever, args=[0.01])
        thread.start()
        try:
            yield service
        finally:
            service.shutdown()
            thread.join()


def defined(source, **values):
    """Run `source` as a script with these variables, and return its namespace."""
    names = {"__name__": "__main__", **values}
    exec(source, names)
    return names
