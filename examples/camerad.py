#!/usr/bin/env python3
"""A simulated camera driver for examples/embed.rs. The camera is off while the file `camera.off` exists."""

import signal
import socketserver
import sys
import threading
import time
from pathlib import Path


class Connection(socketserver.StreamRequestHandler):
    """Answers one command: `ping` at once, and `expose` after a second."""

    def handle(self) -> None:
        if self.rfile.readline() == b"expose\n":
            time.sleep(1)
            self.wfile.write(time.strftime("frame-%H%M%S\n").encode())
        else:
            self.wfile.write(b"ok\n")


def main() -> None:
    if Path("camera.off").exists():
        sys.exit("cannot open the camera: no such device")

    socket = Path(sys.argv[1])
    # A driver that was killed has left its socket behind.
    socket.unlink(missing_ok=True)

    # Python can discard an exception that a signal handler raises, so the main thread waits for the signal.
    # The other threads inherit the mask.
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    server = socketserver.ThreadingUnixStreamServer(str(socket), Connection)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()

    signal.sigwait({signal.SIGTERM})
    socket.unlink(missing_ok=True)


if __name__ == "__main__":
    main()
