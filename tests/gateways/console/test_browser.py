"""People look at a cluster in a real browser, on a wide and on a narrow screen."""

from __future__ import annotations

import http.server
import re
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect
from tests.system.dev_cluster import Dev, quorate_command
from tests.waiting import until

import quorate
from quorate import Access, Permission
from quorate.store.types import Put

pytestmark = [pytest.mark.system, pytest.mark.timeout(180), pytest.mark.slow]
Open = Callable[..., Page]


def value_of(client: quorate.Client, key: str) -> bytes:
    found = client.kv.get(key)
    assert found is not None
    return found.value


def address(dev: Dev, section: str = "") -> str:
    return f"http://{dev.document['nodes'][0]['http']}/#/{section}"


def test_the_leader_is_killed_by_a_button_and_another_one_is_seen(dev: Dev, page: Page) -> None:
    page.goto(address(dev))
    leader = page.locator(".card.leads")
    old = leader.get_attribute("data-node")
    leader.get_by_role("button", name="Kill").click()
    expect(page.locator(f".card.leads:not([data-node={old}])")).to_be_visible()
    new = page.locator(".card.leads").get_attribute("data-node")
    expect(page.get_by_text(re.compile(f"{new} was elected")).first).to_be_visible()
    dead = page.locator(f".card[data-node={old}]")
    dead.get_by_role("button", name="Start").click()
    expect(dead).to_contain_text("follower")


def test_the_holder_of_a_lock_and_who_waits_are_shown(dev: Dev, page: Page) -> None:
    with quorate.Client(dev.url) as holder, quorate.Client(dev.url) as other:
        with holder.lock("orders/42") as held:
            waiting = threading.Thread(target=_hold, args=(other,))
            waiting.start()
            page.goto(address(dev, "recipes/orders"))
            page.get_by_role("row", name="orders/42").click()
            detail = page.get_by_role("complementary", name="orders/42")
            expect(detail.get_by_role("listitem")).to_have_count(2)
            first, second = detail.get_by_role("listitem").all()
            expect(first).to_contain_text("holds it")
            expect(first).to_contain_text(str(held.token))
            expect(second).to_contain_text("waiting")
        waiting.join()


def _hold(client: quorate.Client) -> None:
    with client.lock("orders/42"):
        pass


@pytest.mark.soak
def test_a_lock_is_taken_away_after_a_warning(dev: Dev, page: Page) -> None:
    with quorate.Client(dev.url) as client:
        held = client.lock("jobs/nightly").acquire()
        page.goto(address(dev, "recipes/jobs"))
        page.get_by_role("row", name="jobs/nightly").click()
        page.get_by_role("button", name="Take it away").first.click()
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text(str(held.token))
        dialog.get_by_role("button", name="Take it away").click()
        expect(page.get_by_text("Nobody holds it now.")).to_be_visible()
        until(lambda: held.lost)


def test_a_key_is_edited_and_a_change_from_elsewhere_is_seen(dev: Dev, page: Page) -> None:
    with quorate.Client(dev.url) as client:
        client.kv.put("stock/apples", "10")
        page.goto(address(dev, "keys/stock"))
        page.get_by_role("row", name="stock/apples").click()
        value = page.get_by_role("textbox", name="Value")
        expect(value).to_have_value("10")
        value.fill("9")
        page.get_by_role("button", name="Save").click()
        expect(page.get_by_role("button", name="Discard")).to_be_hidden()
        assert value.input_value() == "9"
        assert value_of(client, "stock/apples") == b"9"
        client.kv.put("stock/apples", "8")
        client.kv.put("stock/pears", "5")
        expect(value).to_have_value("8")
        expect(page.get_by_role("row", name="stock/pears")).to_be_visible()


def test_an_edit_never_replaces_a_newer_value(dev: Dev, page: Page) -> None:
    with quorate.Client(dev.url) as client:
        client.kv.put("stock/plums", "1")
        page.goto(address(dev, "keys/stock/plums"))
        page.get_by_role("row", name="stock/plums").click()
        page.get_by_role("textbox", name="Value").fill("mine")
        client.kv.put("stock/plums", "theirs")
        expect(page.get_by_text("Somebody has changed this key since you began.")).to_be_visible()
        page.get_by_role("button", name="Save").click()
        expect(page.get_by_role("alert")).to_contain_text("Somebody has changed")
        assert value_of(client, "stock/plums") == b"theirs"


def test_keys_are_shown_as_folders_and_in_pages(dev: Dev, page: Page) -> None:
    with quorate.Client(dev.url) as client:
        for start in range(0, 1200, 100):
            keys = (f"tree/big/{number:04}" for number in range(start, start + 100))
            client.kv.commit(then=[Put(key.encode(), b"") for key in keys])
        client.kv.put("tree/leaf", "")
        client.kv.put(b"tree/\xff/binary", "")
    page.goto(address(dev, "keys/tree/"))
    rows = page.get_by_role("rowgroup").get_by_role("row")
    expect(rows).to_contain_text(["tree/big/", "tree/leaf", "tree/\\xff/"])
    rows.last.click()
    expect(rows).to_contain_text(["binary"])
    page.get_by_role("navigation", name="Folder").get_by_role("button", name="tree/").click()
    page.get_by_role("row", name="tree/big/").click()
    table = page.get_by_role("table", name="Keys")
    for loaded in ("200", "700", "1200"):
        expect(table).to_have_attribute("aria-rowcount", loaded)
        page.get_by_role("rowgroup").evaluate("box => box.scrollTop = box.scrollHeight")
    expect(rows.last).to_contain_text("tree/big/1199")


def test_a_map_and_a_database_are_deleted_after_their_names_are_typed(dev: Dev, page: Page) -> None:
    with quorate.Client(dev.url) as client:
        client.map("doomed").put("k", b"v")
        client.database("doomed").execute("CREATE TABLE t(c)")
        for section, role in (("map", "row"), ("database", "button")):
            page.goto(address(dev, f"{section}s"))
            entry = page.locator("[role=row]" if role == "row" else role, has_text="doomed")
            entry.click()
            page.get_by_role("button", name=f"Delete {section}").click()
            dialog = page.get_by_role("dialog")
            dialog.get_by_role("textbox").fill("doom")
            expect(dialog.get_by_role("button", name="Delete")).to_be_disabled()
            dialog.get_by_role("textbox").fill("doomed")
            dialog.get_by_role("button", name="Delete").click()
            expect(entry).to_have_count(0)
        assert "doomed" not in [each.name for each in client.list_maps()]
        assert "doomed" not in [each.name for each in client.databases()]


def test_a_drained_node_is_shown(dev: Dev, page: Page) -> None:
    page.goto(address(dev))
    card = page.locator(".card[data-node=node3]")
    expect(card).to_contain_text("last scrub")
    with quorate.Client(dev.url) as client:
        client.map("spread").put("k", b"v")
    place = partial(quorate_command, "member", "place", "node3", "--url", dev.url, "--weight")
    assert place("0").returncode == 0
    try:
        expect(card).to_contain_text(re.compile("Draining|Drained"))
    finally:
        place("1")


MARKUP = "<img src=x onerror=\"document.title='broken'\"><b>bold</b>"


def test_markup_that_users_wrote_is_text(dev: Dev, page: Page) -> None:
    with quorate.Client(dev.url) as client:
        client.kv.put(f"markup/{MARKUP}", MARKUP)
        client.queue(f"markup/{MARKUP}").put(MARKUP)
        client.database("markup").execute(
            f'CREATE TABLE IF NOT EXISTS "{MARKUP.replace(chr(34), "")}"(c)'
        )
        client.map(MARKUP).put("k", b"v")
        client.accounts.add_role(MARKUP)
        client.accounts.grant_permission(MARKUP, Permission.on_prefix(MARKUP, Access.READ))
        client.files.write(f"markup/{MARKUP.replace('/', '')}", b"")
        with client.lock(f"markup/{MARKUP}"):
            page.goto(address(dev, "keys/markup"))
            page.get_by_role("row", name="bold").click()  # the slash of </b> makes a folder
            page.get_by_role("row", name=MARKUP).first.click()
            expect(page.get_by_role("textbox", name="Value")).to_have_value(MARKUP)
            page.goto(address(dev, "recipes/markup"))
            rows = page.get_by_role("row", name="bold")
            expect(rows).to_have_count(2)
            for row in rows.all():
                row.click()
                expect(page.get_by_role("complementary")).to_be_visible()
            page.goto(address(dev, "databases/markup"))
            page.get_by_role("button", name="bold").click()
            expect(page.get_by_text("0 rows")).to_be_visible()
            for section in ("maps", "users"):
                page.goto(address(dev, section))
                page.get_by_role("row", name="bold").click()
                expect(page.get_by_role("button", name="Delete").first).to_be_visible()
                assert page.locator("main img").count() == 0
            page.goto(address(dev, "files/markup"))
            expect(page.get_by_role("row", name="bold")).to_be_visible()
    assert page.locator("main b", has_text=re.compile("^bold$")).count() == 0
    assert page.locator("main img").count() == 0
    assert "broken" not in page.title()


@pytest.mark.soak
def test_a_file_is_uploaded_and_downloaded(dev: Dev, page: Page, tmp_path: Path) -> None:
    name = "report ü #1%.txt"
    (tmp_path / name).write_bytes(b"content" * 100_000)
    with quorate.Client(dev.url) as client:
        client.files.make_directory("uploads")
        page.goto(address(dev, "files/uploads"))
        page.locator("input[type=file]").set_input_files(tmp_path / name)
        page.get_by_role("row", name=name).click()
        with page.expect_download() as download:
            page.get_by_role("button", name="Download").click()
        assert download.value.suggested_filename == name
        assert download.value.path().read_bytes() == (tmp_path / name).read_bytes()
        assert client.files.read(f"uploads/{name}") == (tmp_path / name).read_bytes()
        client.files.remove("uploads", recursive=True)


STRANGER = """<!doctype html><title>waits</title><script>
const node = location.hash.slice(1);
const socket = new WebSocket(`ws://${node}/console/socket`);
const request = {call: "DeleteKey", key: "a2VlcA==", expected: 1};
socket.onopen = () => socket.send(JSON.stringify({id: 1, request}));
socket.onmessage = () => { document.title = "connected"; };
socket.onclose = async () => {
  if (document.title !== "waits") return;
  const page = fetch(`http://${node}/console/socket`);
  document.title = await page.then((found) => found.text(), () => "refused");
};
</script>"""


@pytest.fixture
def stranger(tmp_path: Path) -> Iterator[str]:
    """The address of a page that is no page of the cluster."""
    (tmp_path / "index.html").write_text(STRANGER)
    handler = partial(http.server.SimpleHTTPRequestHandler, directory=str(tmp_path))
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        serving = threading.Thread(target=server.serve_forever)
        serving.start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()
        serving.join()


def test_a_page_of_another_origin_can_neither_read_nor_change(
    dev: Dev, page: Page, stranger: str
) -> None:
    with quorate.Client(dev.url) as client:
        client.kv.put("keep", "me")
        page.goto(f"{stranger}#{dev.document['nodes'][0]['http']}")
        expect(page).to_have_title("refused")
        assert value_of(client, "keep") == b"me"
