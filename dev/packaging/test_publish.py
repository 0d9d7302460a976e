#!/usr/bin/env python3
"""Runs `publish` with the real Cargo and npm, on empty packages, against a mock registry on loopback."""

import hashlib
import json
import os
import subprocess
import tarfile
import tempfile
import threading
import time
import unittest
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

NAMES = ["first", "second", "third"]


class Registry(HTTPServer):
    """Answers the first upload of `second` with 429, and every further one that comes too early."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.documents: dict[str, object] = {"config.json": {"dl": self.url, "api": self.url}}
        self.uploads: list[tuple[str, int]] = []
        self.forbidden = ""
        self.limited_until = 0

    def admit(self, name: str) -> int:
        if name == "second" and not self.limited_until:
            self.limited_until = int(time.time()) + 4
        is_refused = name == self.forbidden or name in self.documents
        status = 403 if is_refused else 429 if time.time() < self.limited_until else 200
        self.uploads.append((name, status))
        return status


class Handler(BaseHTTPRequestHandler):
    server: Registry

    def do_GET(self) -> None:
        document = self.server.documents.get(self.path.rsplit("/", 1)[1])
        self.answer(200 if document else 404, document or {})

    def do_PUT(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/api/v1/crates/new":
            end = 4 + int.from_bytes(body[:4], "little")
            checksum = hashlib.sha256(body[end + 4 :]).hexdigest()
            document = json.loads(body[4:end]) | {"deps": [], "cksum": checksum}
        else:
            document = json.loads(body)
        status = self.server.admit(document["name"])
        if status == 200:
            self.server.documents[document["name"]] = document
            return self.answer(200, {})
        later = f"Please try again after {formatdate(self.server.limited_until, usegmt=True)} or email us"
        message = later if status == 429 else "forbidden"
        self.answer(status, {"errors": [{"detail": message}], "error": message})

    def answer(self, status: int, document: object) -> None:
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(document).encode())

    def log_request(self, code: int | str = "", size: int | str = "") -> None:
        pass


class Publish(unittest.TestCase):
    def setUp(self) -> None:
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.registry = self.enterContext(Registry())
        threading.Thread(target=self.registry.serve_forever).start()
        self.addCleanup(self.registry.shutdown)

    def write(self, path: str, text: str) -> None:
        (self.work / path).parent.mkdir(parents=True, exist_ok=True)
        (self.work / path).write_text(text)

    def publish(self, arguments: list[str], *, succeeds: bool) -> list[tuple[str, int]]:
        """Returns this run's uploads. The user's registries and tokens are out of its reach."""
        environment = {
            "PATH": os.environ["PATH"],
            "RUSTUP_HOME": os.environ.get("RUSTUP_HOME", str(Path.home() / ".rustup")),
            "HOME": str(self.work),
            "CARGO_REGISTRIES_MOCK_INDEX": f"sparse+{self.registry.url}/",
            "CARGO_REGISTRIES_MOCK_TOKEN": "token",
            "npm_config_registry": self.registry.url,
        }
        self.registry.uploads = []
        command = [str(Path(__file__).resolve().with_name("publish")), *arguments]
        ran = subprocess.run(command, cwd=self.work, env=environment, capture_output=True, timeout=120)
        assert (ran.returncode == 0) == succeeds, (ran.stdout + ran.stderr).decode()
        return self.registry.uploads

    def test_crates(self) -> None:
        self.write("Cargo.toml", '[workspace]\nmembers = ["crates/*"]')
        dependency = ""
        for name in [*NAMES, "private"]:
            registries = ["mock"] if name in NAMES else []
            package = f'[package]\nname = "{name}"\nversion = "1.0.0"\npublish = {registries}'
            self.write(f"crates/{name}/Cargo.toml", f"{package}\n[dependencies]\n{dependency}")
            self.write(f"crates/{name}/src/lib.rs", "")
            dependency = f'{name} = {{ path = "../{name}", version = "1", registry = "mock" }}'
        arguments = ["crates", "--registry", "mock"]
        self.registry.forbidden = "third"
        uploads = self.publish(arguments, succeeds=False)
        assert uploads == [("first", 200), ("second", 429), ("second", 200), ("third", 403)], uploads
        self.registry.forbidden = ""
        assert self.publish(arguments, succeeds=True) == [("third", 200)]
        assert self.publish(arguments, succeeds=True) == []

    def test_npm(self) -> None:
        login = f"{self.registry.url.removeprefix('http:')}/:_authToken=token"
        self.write(".npmrc", f"{login}\nfetch-retries=0\nupdate-notifier=false")
        for name in NAMES:
            self.write("package/package.json", json.dumps({"name": name, "version": "1.0.0"}))
            with tarfile.open(self.work / f"{name}.tgz", "w:gz") as archive:
                archive.add(self.work / "package", "package")
        arguments = ["npm", *(f"{name}.tgz" for name in NAMES)]
        self.registry.forbidden = "first"
        uploads = self.publish(arguments, succeeds=False)
        assert uploads == [("first", 403), ("second", 429), ("second", 200), ("third", 200)], uploads
        self.registry.forbidden = ""
        assert self.publish(arguments, succeeds=True) == [("first", 200)]
        for nothing in ["npm"], ["npm", "dist/*.tgz"]:
            assert self.publish(nothing, succeeds=False) == []


if __name__ == "__main__":
    unittest.main()
