"""A user's program: writes data of every kind to a cluster, or checks that it is there.

    python every_kind.py write|check URL S3_ADDRESS

It needs only what the package itself installs.
"""

from __future__ import annotations

import sys
from urllib.request import ProxyHandler, Request, build_opener

import quorate

TEXT = "große Löwen"


def s3(address: str, method: str, path: str, body: bytes | None = None) -> bytes:
    request = Request(f"http://{address}/{path}", body, method=method)
    request.add_header("Content-Type", "application/octet-stream")
    with build_opener(ProxyHandler({})).open(request, timeout=60) as answer:
        return answer.read()


def write(client: quorate.Client, address: str) -> None:
    with client.lock("first"):
        client.kv.put("key", TEXT)
    client.map("users").put("ann", TEXT.encode())
    shop = client.database("shop")
    shop.execute("CREATE TABLE sale(id INTEGER PRIMARY KEY, item TEXT)")
    shop.execute("INSERT INTO sale VALUES (1, ?)", [TEXT])
    # Large enough for the nodes' disks: the store itself holds small files.
    client.files.write(f"notes/{TEXT}", TEXT.encode() * 100_000)
    s3(address, "PUT", "notes/by-s3", b"object" * 100_000)
    with client.transaction() as transaction:
        transaction.enlist(shop).execute("INSERT INTO sale VALUES (2, 'pear')")
        transaction.put("sold", "pear")


def check(client: quorate.Client, address: str) -> None:
    assert client.kv.get("key").value == TEXT.encode()
    assert client.map("users").get("ann") == TEXT.encode()
    sales = client.database("shop").execute("SELECT id, item FROM sale ORDER BY id")
    assert [tuple(row) for row in sales] == [(1, TEXT), (2, "pear")]
    assert client.kv.get("sold").value == b"pear"
    assert client.files.read(f"notes/{TEXT}") == TEXT.encode() * 100_000
    assert client.files.read("notes/by-s3") == b"object" * 100_000
    assert s3(address, "GET", "notes/by-s3") == b"object" * 100_000


if __name__ == "__main__":
    step, url, s3_address = sys.argv[1:]
    with quorate.Client(url, timeout=60) as connected:
        if step == "write":
            write(connected, s3_address)
        check(connected, s3_address)
