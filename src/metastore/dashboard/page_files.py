"""The files of the page, with their security headers.

The files contain no data of the cluster, so every client may load them.
"""

import hashlib
from collections.abc import Iterable
from importlib.resources import files
from typing import NamedTuple

from aiohttp import web

_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
INDEX = "index.html"
# `require-trusted-types-for` makes the browser refuse every attempt to insert text as HTML.
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; "
    "connect-src 'self'"
)
_HEADERS = {
    "Cache-Control": "no-cache",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}


class _File(NamedTuple):
    body: bytes
    content_type: str
    tag: str


class PageFiles:
    """All files of the page, read once."""

    def __init__(self) -> None:
        self._files: dict[str, _File] = {}
        for entry in files(__package__).joinpath("page").iterdir():
            content_type = _TYPES.get(entry.name[entry.name.rfind(".") :])
            if content_type is not None:
                body = entry.read_bytes()
                tag = f'"{hashlib.sha256(body).hexdigest()[:32]}"'
                self._files[entry.name] = _File(body, content_type, tag)

    def response(
        self, name: str, request: web.BaseRequest, gateways: Iterable[str]
    ) -> web.Response | None:
        """Returns the file, or None if there is no such file. `gateways` are the URLs that the
        page may use beside the one that serves it."""
        file = self._files.get(name or INDEX)
        if file is None:
            return None
        policy = " ".join((_POLICY, *sorted(gateways)))
        headers = {**_HEADERS, "Content-Security-Policy": policy, "ETag": file.tag}
        if request.headers.get("If-None-Match") == file.tag:
            return web.Response(status=304, headers=headers)
        return web.Response(body=file.body, headers={**headers, "Content-Type": file.content_type})
