"""A loop over a web service that is interrupted, resumes, and pays for no answer twice.

The service runs in this program, and stands for a language model. It goes down in the middle of
the first run. The second run asks only for the rest, and a new model asks for everything.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Sequence
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from tempfile import TemporaryDirectory

import common

import parallelz


class Service(ThreadingHTTPServer):
    """Counts the answers that it has given, and is down once these have reached `credit`."""

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.lock, self.paid, self.credit = threading.Lock(), 0, math.inf


class Handler(BaseHTTPRequestHandler):
    """Answers one question."""

    server: Service

    def do_POST(self) -> None:
        """Repeat the question in capitals, after a moment of thought."""
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with self.server.lock:
            is_up = self.server.paid < self.server.credit
            self.server.paid += is_up
        time.sleep(0.02)
        self.send_response(200 if is_up else 503)
        self.end_headers()
        self.wfile.write(f"{request['model']}: {request['question'].upper()}".encode())

    def log_message(self, *_: object) -> None:
        """Print no line for each request."""


def ask(question: str, *, url: str, model: str) -> str:
    """Return the service's answer. An error escapes, so that it is never stored."""
    request = json.dumps({"model": model, "question": question}).encode()
    with urllib.request.urlopen(url, request, timeout=60) as response:
        return str(response.read().decode())


def run_once(service: Service, model: str, questions: Sequence[str], cache: str) -> int:
    """Do what one run of a script would do, and return how many answers it has."""
    asking = partial(ask, url=f"http://127.0.0.1:{service.server_port}", model=model)
    try:
        answers = parallelz.map(
            asking, questions, n=16, context="threads", retries=2, retry_delay=0.2, cache=cache
        )
    except urllib.error.HTTPError as error:
        print(f"The run has ended with {error}")
        return len(error.results)
    common.check("the answers", answers == [f"{model}: {each.upper()}" for each in questions])
    return len(answers)


def main(argv: Sequence[str] | None = None) -> None:
    """Run the example."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--questions", type=common.positive, default=1000, metavar="N")
    count = parser.parse_args(argv).questions
    questions = [f"question {number}" for number in range(count)]
    runs = [
        ("with an outage", "small", count * 7 // 10),
        ("resumed", "small", math.inf),
        ("once more", "small", math.inf),
        ("with a new model", "large", math.inf),
    ]
    os.environ["no_proxy"] = "127.0.0.1"
    rows = []
    with Service() as service, TemporaryDirectory(prefix="parallelz-example-") as cache:
        threading.Thread(target=service.serve_forever, daemon=True).start()
        for title, model, credit in runs:
            service.paid, service.credit = 0, credit
            rows.append((title, run_once(service, model, questions, cache), service.paid))
        service.shutdown()
    common.print_table(("run", "answers", "paid for"), rows)


if __name__ == "__main__":
    common.run(main)
