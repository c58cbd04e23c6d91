"""`quorate console` shows tasks and the other sections of a store in PostgreSQL."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect
from tests.shared_servers import SharedServers
from tests.tasks.failures import bounces, fail

import quorate
from quorate.transactions import Plan

pytestmark = [pytest.mark.system, pytest.mark.slow]


@pytest.fixture
def url(shared_servers: SharedServers) -> str:
    return shared_servers.postgresql_store()


@pytest.fixture
def console(url: str) -> Iterator[str]:
    command = [sys.executable, "-m", "quorate", "console", "--url", url, "--port", "0", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            yield json.loads(process.stdout.readline())["url"]
        finally:
            process.terminate()
    assert process.returncode == 143


def test_an_operator_finds_a_failed_task_and_retries_it(page: Page, url: str, console: str) -> None:
    markup = "<img src=x onerror=alert(1)>"
    fail(url, markup)
    with quorate.Client(url) as client:
        client.tasks.start(bounces.using(name="welcome"), "hello")
        client.tasks.schedule("nightly", bounces, cron="0 3 * * *", args=["digest"])
        client.tasks.pause("mail")
    page.goto(console)
    main, tasks = page.get_by_role("main"), page.get_by_role("table", name="Tasks")
    expect(page.get_by_role("table", name="Queues")).to_contain_text("mail paused")
    expect(page.get_by_role("table", name="Schedules")).to_contain_text("0 3 * * * (UTC)")
    page.get_by_label("Function or name").fill("welcome")
    expect(tasks).to_have_attribute("aria-rowcount", "1")
    expect(tasks).to_contain_text("hello")
    page.get_by_label("Function or name").fill("")
    page.get_by_label("State", exact=True).select_option("failed")
    expect(tasks).not_to_contain_text("hello")
    tasks.get_by_role("row").filter(has_text=markup).click()
    expect(main).to_contain_text("raise LookupError(text)")
    expect(main.locator("img")).to_have_count(0)
    main.get_by_role("button", name="Retry").click()
    expect(tasks).to_contain_text("No task matches")
    main.get_by_role("button", name="Cancel task").click()
    page.get_by_role("dialog").get_by_role("button", name="Cancel task").click()
    expect(main.get_by_role("complementary")).to_contain_text("cancelled")


def books() -> None:
    raise quorate.InvalidRequest("no such room")


def test_it_offers_the_sections_that_need_no_node(page: Page, url: str, console: str) -> None:
    with quorate.Client(url) as client, client.lock("report"):
        plan = Plan()
        plan.step(books)
        client.transactions.start(plan, "trip")
        page.goto(console)
        main, links = page.get_by_role("main"), page.get_by_role("navigation").get_by_role("link")
        expect(links).to_have_text(["Tasks", "Transactions", "Keys", "Locks and recipes"])
        links.get_by_text("Locks").click()
        expect(main).to_contain_text("report")
        links.get_by_text("Keys").click()
        expect(main).to_contain_text("report/")
        client.kv.put("arrived", "later")
        expect(main).to_contain_text("arrived")
        links.get_by_text("Transactions").click()
        main.get_by_role("row").filter(has_text="trip").click()
        expect(main.locator("pre").first).to_contain_text("in books")
