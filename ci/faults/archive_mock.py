"""A bucket named `backups` on loopback, whose rule can refuse any request. It does not verify signatures."""

import base64
import hashlib
import http.server
import threading
import urllib.parse
from collections.abc import Callable

PAGE_NAMES = 3
# Returns a status and an error code, such as "403 AccessDenied", or a false value to accept the request.
Rule = Callable[["Request"], str | bool]


class Bucket(http.server.ThreadingHTTPServer):
    def __init__(self, rule: Rule) -> None:
        super().__init__(("127.0.0.1", 0), Request)
        self.rule = rule
        self.objects: dict[str, bytes] = {}
        # The method and the key of each refused request.
        self.refused: list[tuple[str, str]] = []

    def start(self) -> None:
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Request(http.server.BaseHTTPRequestHandler):
    server: Bucket
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    is_ordered = True

    def log_message(self, *_: object) -> None:
        pass

    def signed(self, name: str) -> str:
        """Returns the value of a header, if the signature covers it."""
        names = self.headers["Authorization"].split("SignedHeaders=")[1].split(",")[0].split(";")
        return self.headers.get(name, "") if name in names else ""

    def has_digest(self, header: str, algorithm: str) -> bool:
        return base64.b64decode(self.signed(header)) == hashlib.new(algorithm, self.body).digest()

    def reply(self, status: int, body: bytes = b"") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"0"')
        self.end_headers()
        self.wfile.write(body)

    def listing(self) -> str:
        prefix, after = self.query.get("prefix", ""), self.query.get("start-after", "")
        names = [name for name in list(self.server.objects) if name.startswith(prefix) and name > after]
        names.sort(reverse=not self.is_ordered)
        end = int(self.query.get("continuation-token", 0)) + PAGE_NAMES
        details = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
        rows = [f"<Contents><Key>{name}</Key>{details}</Contents>" for name in names[end - PAGE_NAMES : end]]
        rows += [f"<NextContinuationToken>{end}</NextContinuationToken>"] * (end < len(names))
        return f"<ListBucketResult>{''.join(rows)}</ListBucketResult>"

    def serve(self) -> None:
        url, objects = urllib.parse.urlsplit(self.path), self.server.objects
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.is_put, self.is_virtual = self.command == "PUT", self.headers["Host"].startswith("backups.")
        self.key = urllib.parse.unquote(url.path).removeprefix("" if self.is_virtual else "/backups").removeprefix("/")
        self.query = dict(urllib.parse.parse_qsl(url.query))
        self.region = self.headers.get("Authorization", "//").split("/")[2]
        if refusal := self.server.rule(self):
            self.server.refused.append((self.command, self.key))
            status, code = str(refusal).split()
            self.reply(int(status), f"<Error><Code>{code}</Code></Error>".encode())
        elif self.is_put:
            objects[self.key] = self.body
            self.reply(200)
        elif self.command == "DELETE":
            objects.pop(self.key, None)
            self.reply(204)
        elif not self.key:
            self.reply(200, self.listing().encode())
        elif self.key in objects:
            self.reply(200, objects[self.key])
        else:
            self.reply(404, b"<Error><Code>NoSuchKey</Code></Error>")

    do_GET = do_POST = do_PUT = do_DELETE = serve
