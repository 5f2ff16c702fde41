"""Streams and events of a gateway, with the types of its document.

Copy this file beside the generated package, and change the name `shop`. The generator has no
functions for streams, so this uses two of each generated module that are not public.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

import httpx

from shop import AuthenticatedClient, Client
from shop.types import UNSET, Unset

AnyClient = AuthenticatedClient | Client
Body = TypeVar("Body", contravariant=True)
Item = TypeVar("Item", covariant=True)


class Method(Protocol[Body, Item]):
    def _get_kwargs(self, *, body: Body) -> dict[str, Any]: ...
    def _parse_response(self, *, client: AnyClient, response: httpx.Response) -> Item: ...


class Events(Protocol[Item]):
    def _get_kwargs(self, *, key: str | Unset) -> dict[str, Any]: ...
    def _parse_response(self, *, client: AnyClient, response: httpx.Response) -> Item: ...


@dataclass
class Missed:
    """This client was too slow for some events."""


def stream(method: Method[Body, Item], client: AnyClient, body: Body) -> Iterator[Item]:
    """Yields the items, or one error. Raises `httpx.TransportError` if the stream fails later."""
    with client.get_httpx_client().stream(**method._get_kwargs(body=body)) as response:
        if not response.is_success:
            response.read()
            yield method._parse_response(client=client, response=response)
            return
        for line in _lines(response):
            yield method._parse_response(client=client, response=httpx.Response(200, content=line))


def follow(events: Events[Item], client: AnyClient, key: str | Unset = UNSET) -> Iterator[Item | Missed]:
    """Yields the events, or one error. It does not connect again when the connection breaks."""
    with client.get_httpx_client().stream(**events._get_kwargs(key=key)) as response:
        if not response.is_success:
            response.read()
            yield events._parse_response(client=client, response=response)
            return
        fields: dict[bytes, bytes] = {}
        for line in _lines(response):
            if line:
                name, _, value = line.partition(b": ")
                fields[name] = fields.get(name, b"") + value
                continue
            if fields.get(b"event") == b"missed":
                yield Missed()
            elif b"data" in fields:
                data = httpx.Response(200, content=fields[b"data"])
                yield events._parse_response(client=client, response=data)
            fields = {}


def _lines(response: httpx.Response) -> Iterator[bytes]:
    # `iter_lines` would also end a line at U+2028, which a text in JSON may contain.
    rest = b""
    for part in response.iter_bytes():
        *complete, rest = (rest + part).split(b"\n")
        yield from complete
