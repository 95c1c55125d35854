"""The application of the journey test. It serves the page that was built when it started, and keeps data among its code."""

import sqlite3
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

PAGE = Path("dist/page").read_bytes()
DATABASE = sqlite3.connect("app/notes.sqlite3", isolation_level=None)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        now = str(time.time_ns())
        DATABASE.execute("INSERT INTO visits VALUES (?)", [now])
        Path("app/cache/page").write_text(now)
        for earlier in Path("app/uploads").iterdir():
            earlier.unlink()
        Path("app/uploads", now).write_text(now)

        self.send_response(200)
        self.end_headers()
        self.wfile.write(PAGE)


if PAGE.startswith(b"bad"):
    raise SystemExit("this release is broken")
for directory in ("app/cache", "app/uploads"):
    Path(directory).mkdir(exist_ok=True)
DATABASE.executescript("PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS visits (at TEXT)")
HTTPServer(("127.0.0.1", 8080), Handler).serve_forever()
