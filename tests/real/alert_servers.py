"""A mail server (aiosmtpd) and an HTTPS webhook for tests/real/alerts.rs.

Usage: alert_servers.py plain|starttls|old-starttls|smtps. Prints the two ports, and
appends what the servers receive to the file `received`.
"""

import asyncio
import http.server
import importlib
import ssl
import sys
import threading
from pathlib import Path
from typing import Any

# Debian's package has no type information.
smtp: Any = importlib.import_module("aiosmtpd.smtp")


def record(line: str) -> None:
    with Path("received").open("a") as file:
        print(line, file=file)


def channel(server: Any) -> str:
    return "tls" if server.transport.get_extra_info("ssl_object") else "clear"


def authenticate(server: Any, _session: Any, _envelope: Any, _mechanism: str, data: Any) -> Any:
    record(f"{channel(server)} login {data.login.decode()} {data.password.decode()}")
    return smtp.AuthResult(success=True)


class Mailbox:
    async def handle_DATA(self, server: Any, _session: Any, _envelope: Any) -> str:
        record(f"{channel(server)} mail")
        return "250 OK"


class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        record(f"post {self.path} {self.headers['authorization']}")
        self.send_response(204)
        self.end_headers()


async def main(mode: str) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("server.pem", "server.key")
    if mode == "old-starttls":
        # woodward's TLS library has no ciphers in CBC mode.
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers("ECDHE-ECDSA-AES128-SHA")
    webhook = http.server.HTTPServer(("127.0.0.1", 0), Webhook)
    webhook.socket = context.wrap_socket(webhook.socket, server_side=True)
    threading.Thread(target=webhook.serve_forever, daemon=True).start()

    def session() -> Any:
        starttls = context if mode in ("starttls", "old-starttls") else None
        return smtp.SMTP(
            Mailbox(), hostname="mail.test", tls_context=starttls, authenticator=authenticate, auth_require_tls=False
        )

    loop = asyncio.get_running_loop()
    mail = await loop.create_server(session, "127.0.0.1", 0, ssl=context if mode == "smtps" else None)
    print(mail.sockets[0].getsockname()[1], webhook.server_port, flush=True)
    await mail.serve_forever()


asyncio.run(main(sys.argv[1]))
