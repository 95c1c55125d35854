"""Serves LAYER as the only layer of an image, at a loopback port, and takes SECONDS to send it:  registry.py PORT LAYER SECONDS

It prints a line when it listens, and for each transfer of the layer. It exits when its standard input is closed.
"""

import gzip
import hashlib
import http.server
import json
import platform
import sys
import threading
import time
from pathlib import Path

PREFIX = "application/vnd.docker."
MANIFEST_TYPE = PREFIX + "distribution.manifest.v2+json"
STEPS = 20


def digest(data: bytes) -> str:
    return "sha256:" + hashlib.sha256(data).hexdigest()


def descriptor(kind: str, data: bytes) -> dict[str, object]:
    return {"mediaType": PREFIX + kind, "digest": digest(data), "size": len(data)}


ARCHIVE = Path(sys.argv[2]).read_bytes()
LAYER = gzip.compress(ARCHIVE, 1)
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
ROOT = {"type": "layers", "diff_ids": [digest(ARCHIVE)]}
CONFIG = json.dumps({"architecture": ARCHITECTURE, "os": "linux", "config": {}, "rootfs": ROOT}).encode()
MANIFEST = json.dumps(
    {
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": descriptor("container.image.v1+json", CONFIG),
        "layers": [descriptor("image.rootfs.diff.tar.gzip", LAYER)],
    }
).encode()


class Registry(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        blobs = {digest(LAYER): LAYER, digest(CONFIG): CONFIG}
        body = MANIFEST if "/manifests/" in self.path else blobs.get(self.path.split("/")[-1], b"{}")
        self.send_response(200)
        self.send_header("Content-Type", MANIFEST_TYPE)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if body is not LAYER:
            self.wfile.write(body)
            return
        print("transfer", flush=True)
        step = len(body) // STEPS + 1
        for at in range(0, len(body), step):
            time.sleep(float(sys.argv[3]) / STEPS)
            self.wfile.write(body[at : at + step])


server = http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Registry)
threading.Thread(target=server.serve_forever, daemon=True).start()
print("listening", flush=True)
sys.stdin.read()
