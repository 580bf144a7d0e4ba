"""Requests to a node's HTTP port."""

import base64
import json
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPMessage, HTTPSConnection

from .waiting import wait_until


@dataclass
class Response:
    status: int
    headers: HTTPMessage
    body: bytes

    @property
    def json(self):
        return json.loads(self.body)


def url(node):
    return "http://{}:{}".format(*node.bound("http"))


def basic(user, password):
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def send(node, path, body=None, method=None, tls=None, **headers):
    """Sends a request and returns its connection. A list is sent as JSON; a header of None is left out."""
    address = node.bound("http")
    connection = HTTPSConnection(*address, timeout=60, context=tls) if tls else HTTPConnection(*address, timeout=60)
    headers = {"authorization": f"Bearer {node.password or 'any'}", **headers}
    headers = {name.replace("_", "-"): value for name, value in headers.items() if value is not None}
    method = method or ("GET" if body is None else "POST")
    connection.request(method, path, json.dumps(body).encode() if isinstance(body, list) else body, headers)
    return connection


def fetch(node, path, body=None, **options):
    with closing(send(node, path, body, **options)) as connection:
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


def result(node, path, body=None, **options):
    response = fetch(node, path, body, **options)
    assert response.status == 200, response.body
    return response.json["result"]


def wait_for_probe(node, text="ready\n"):
    wait_until(lambda: text in fetch(node, "/readyz", authorization=None).body.decode(), f"/readyz has {text!r}", 60)


def metrics(node, **options):
    """Each sample's value by its name and labels."""
    response = fetch(node, "/metrics", **options)
    assert response.status == 200, response.body
    lines = [line.rsplit(" ", 1) for line in response.body.decode().splitlines() if not line.startswith("#")]
    samples = {name: float(value) for name, value in lines}
    assert len(samples) == len(lines), "a series occurs twice"
    return samples


def local_keys(node):
    """The number of keys in the node's replicas."""
    return int(sum(value for name, value in metrics(node).items() if name.startswith("redis_db_keys{")))
