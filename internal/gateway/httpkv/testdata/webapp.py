"""A web application for TestGunicorn. It uses its client before the server forks the workers, as applications do with --preload."""
from __future__ import annotations

import os
from typing import Any, Callable

import kvasir

db = kvasir.Client(os.environ["ENDPOINTS"], "shop", 60)
db.put("motto", "preloaded")
mirror = db.mirror("motto")


def app(environ: dict[str, Any], start_response: Callable[[str, list[tuple[str, str]]], object]) -> list[bytes]:
    """Serves /CALL/KEY/VALUE, and answers with the worker and the result."""
    _, call, key, value = environ["PATH_INFO"].split("/")
    result: object
    if call == "put":
        result = db.put(key, value).needed
    elif call == "increment":
        result = db.increment(key)
    else:
        record = mirror.get(key) if call == "mirror" else db.get(key)
        result = record and record.text
    start_response("200 OK", [])
    return [f"{os.getpid()} {result}".encode()]
