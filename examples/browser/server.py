"""Serves index.html, and gives each visitor an upload link. The token never reaches the browser."""

import json
import os
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

API = "http://" + os.environ.get("PINFOLD_HOST", "127.0.0.1:9094")
TOKEN = os.environ.get("PINFOLD_TOKEN")
TERMS = "max-size=100MB&lifetime=10m&name=from-a-visitor"


def new_link() -> str:
    headers = {"Authorization": f"Bearer {TOKEN}"} if TOKEN else {}
    request = urllib.request.Request(f"{API}/upload-links?{TERMS}", method="POST", headers=headers)
    with urllib.request.urlopen(request, timeout=30) as response:
        return API + str(json.load(response)["path"])


class Application(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.answer(200, "text/html", Path(__file__).with_name("index.html").read_bytes())

    def do_POST(self) -> None:
        # A real application checks here whether this visitor may upload.
        try:
            self.answer(200, "text/plain", new_link().encode())
        except urllib.error.URLError as error:
            self.answer(502, "text/plain", f"no upload link: {error}".encode())

    def answer(self, status: int, media_type: str, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", f"{media_type}; charset=utf-8")
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    server = ThreadingHTTPServer(("127.0.0.1", 0), Application)
    print(f"Open http://127.0.0.1:{server.server_port}", flush=True)
    server.serve_forever()
