"""Teams share a cluster: each user sees what its roles allow, and root manages them."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

import quorate
from quorate import Access, Credentials, Permission
from quorate.local_cluster import LocalCluster

pytestmark = [pytest.mark.system, pytest.mark.timeout(180), pytest.mark.slow]
PASSWORD = "a password"
ROLES = {
    "reader": [Permission.on_prefix(each, Access.READ) for each in ("shop/orders/", "maps/carts/")],
    "photographer": [Permission.on_directory("photos", Access.READ_WRITE)],
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    started = LocalCluster(tmp_path_factory.mktemp("teams"), 3, 0)
    for node in started.nodes:
        node.options = ("--console", "open")
    started.start()
    try:
        with quorate.Client(started.url, timeout=60) as client:
            for name in ("shop/orders/1", "shop/secret/1"):
                client.kv.put(name, "value")
            for name in ("carts", "secret"):
                client.map(name).put("k", b"v")
            for name in ("photos", "secret"):
                client.files.write(f"{name}/one", b"bytes")
            client.database("secret").execute("CREATE TABLE t(c)")
            for name in ("root", *ROLES):
                client.accounts.add_user(name, PASSWORD)
                client.accounts.add_role(name)
                client.accounts.grant_role(name, name)
                for permission in ROLES.get(name, ()):
                    client.accounts.grant_permission(name, permission)
            client.accounts.enable()
        yield started
    finally:
        started.stop()


def log_in(page: Page, cluster: LocalCluster, user: str) -> None:
    page.goto(f"http://{cluster.nodes[0].http}/")
    page.get_by_label("User", exact=True).fill(user)
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Log in").click()
    expect(page.get_by_role("button", name="Log out")).to_be_visible()


def shows(page: Page, section: str, text: str) -> None:
    page.get_by_role("link", name=section).click()
    main = page.get_by_role("main")
    expect(main.get_by_role("heading", level=1)).to_contain_text(section)
    expect(main).to_contain_text(text)
    expect(main).not_to_contain_text("secret")
    expect(page.get_by_role("alert")).to_have_count(0)


def test_a_reader_sees_its_keys_and_maps_and_changes_nothing(
    cluster: LocalCluster, page: Page
) -> None:
    log_in(page, cluster, "reader")
    shows(page, "Cluster", "All data is available. 1 more node may fail.")
    shows(page, "Keys", "shop/")
    page.get_by_role("row", name="shop/").click()
    shows(page, "Keys", "shop/orders/")
    shows(page, "Locks and recipes", "No lock, queue or other recipe")
    shows(page, "Databases", "allow you to see any databases")
    shows(page, "Files", "Your roles don't allow you to see files.")
    shows(page, "Transactions", "Your roles don't allow you to see transactions.")
    shows(page, "Users", "You see yourself and your roles.")
    shows(page, "Maps", "No parts are moving.")
    page.get_by_role("row", name="carts").click()
    page.get_by_role("button", name="Delete map").click()
    page.get_by_role("dialog").get_by_role("textbox").fill("carts")
    page.get_by_role("dialog").get_by_role("button", name="Delete map").click()
    expect(page.get_by_role("alert")).to_have_text("Your roles don't allow this.")


def test_a_user_with_one_top_directory_sees_only_that(cluster: LocalCluster, page: Page) -> None:
    log_in(page, cluster, "photographer")
    shows(page, "Keys", "Your roles don't allow you to see keys.")
    shows(page, "Locks and recipes", "Your roles don't allow you to see locks and recipes.")
    shows(page, "Maps", "No map that your roles allow")
    shows(page, "Files", "photos/")
    page.get_by_role("row", name="photos/").click()
    expect(page.get_by_role("row", name="one")).to_be_visible()


def test_root_gives_a_new_user_rights_and_takes_them_away(
    cluster: LocalCluster, page: Page
) -> None:
    log_in(page, cluster, "root")
    page.get_by_role("link", name="Users").click()
    detail = page.get_by_role("complementary")
    page.get_by_label("New role").fill("team")
    page.get_by_role("button", name="Add role").click()
    page.get_by_role("table", name="Roles").get_by_role("row", name="team").click()
    for kind in ("key", "prefix", "map", "database", "directory", "transactions"):
        detail.locator("[name=kind]").select_option(kind)
        detail.get_by_role("textbox").fill(f"a-{kind}")
        detail.locator("[name=access]").select_option(label="read and write")
        detail.get_by_role("button", name="Grant permission").click()
        expect(detail.get_by_role("listitem").filter(has_text=f"a-{kind}")).to_be_visible()
        expect(detail.get_by_role("textbox")).to_have_value("")
    granted = detail.get_by_role("listitem").filter(has_text="read and write the key a-key")
    granted.get_by_role("button", name="Revoke").click()
    expect(granted).to_have_count(0)
    page.get_by_label("New user").fill("ann")
    page.get_by_label("Password (empty").fill("first")
    page.get_by_role("button", name="Add user").click()
    ann = page.get_by_role("row", name="ann")
    ann.click()
    detail.locator("[name=role]").select_option("team")
    detail.get_by_role("button", name="Grant role").click()
    expect(ann).to_contain_text("team")
    detail.get_by_label("New password").fill("second")
    detail.get_by_role("button", name="Change password").click()
    expect(detail).to_contain_text("The password was changed")
    with quorate.Client(
        cluster.url, credentials=Credentials(user="ann", password="second")
    ) as client:
        client.kv.put("a-prefix/1", "")
        client.map("a-map").put("k", b"v")
        client.files.write("a-directory/one", b"")
        with pytest.raises(quorate.PermissionDenied):
            client.kv.put("a-key", "")
    detail.get_by_role("button", name="Delete user").click()
    page.get_by_role("dialog").get_by_role("button", name="Delete user").click()
    expect(ann).to_have_count(0)


def test_accounts_are_turned_off_and_on_after_a_confirmation(
    cluster: LocalCluster, page: Page
) -> None:
    log_in(page, cluster, "root")
    page.get_by_role("link", name="Users").click()
    for state in ("off", "on"):
        page.get_by_role("button", name=f"Turn accounts {state}").click()
        page.get_by_role("dialog").get_by_role("textbox").fill(state)
        page.get_by_role("dialog").get_by_role("button", name="Turn accounts").click()
    expect(page.get_by_role("heading", name="Log in")).to_be_visible()


def test_without_a_majority_users_log_in_and_see_what_is_unavailable(
    cluster: LocalCluster, page: Page
) -> None:
    for node in cluster.nodes[1:]:
        node.kill()
    try:
        log_in(page, cluster, "reader")
        shows(page, "Cluster", "Some data is unavailable.")
        page.get_by_role("button", name="Log out").click()
        expect(page.get_by_role("heading", name="Log in")).to_be_visible()
        log_in(page, cluster, "root")
        expect(page.get_by_role("region", name="Health")).to_contain_text("secret")
    finally:
        for node in cluster.nodes[1:]:
            node.start()
