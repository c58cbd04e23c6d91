"""Each block of code in the pages is run by a test, or is exempt for a reason."""

from __future__ import annotations

from collections import Counter

import pytest
from tests.documents.blocks import ROOT, Block, block_with, blocks_of, pages
from tests.documents.scripts import SCRIPTS
from tests.test_documents import DOCUMENTS

GUIDE = "transactions/test_guide.py"
RUN_ELSEWHERE = {
    ("README.md", "sh"): (1, "system/test_installing.py"),
    ("docs/install.md", "sh"): (2, "system/test_installing.py"),
    ("docs/shop.md", "sh"): (3, "system/test_shop.py"),
    ("docs/shop.md", "python"): (5, "system/test_shop.py"),
    ("docs/how-to/database.md", "sh"): (1, "test_documents.py"),
    ("docs/how-to/files.md", "sh"): (1, "test_documents.py"),
    ("docs/how-to/streams.md", "sh"): (1, "test_documents.py"),
    ("docs/how-to/members.md", "sh"): (1, "test_documents.py"),
    ("docs/how-to/ring.md", "sh"): (1, "test_documents.py"),
    ("docs/reference/configuration.md", "toml"): (1, "test_documents.py"),
    ("docs/how-to/frameworks.md", "python"): (4, "system/test_guides.py"),
    ("docs/how-to/users.md", "toml"): (1, "node/test_tokens.py"),
    ("docs/how-to/production.md", "sh"): (11, "packaging/test_production_guide.py"),
    ("docs/how-to/production.md", "toml"): (1, "packaging/test_production_guide.py"),
    ("docs/how-to/production.md", "ini"): (1, "packaging/test_production_guide.py"),
    ("docs/how-to/maps-engines.md", "python"): (1, "dht/engines/test_guide.py"),
    ("docs/how-to/maps-engines.md", "sh"): (2, "dht/engines/test_guide.py"),
    ("docs/how-to/maps-engines.md", "sql"): (1, "dht/engines/test_guide.py"),
    ("docs/how-to/tasks.md", "python"): (6, "tasks/test_guide.py"),
    ("docs/how-to/tasks.md", "sh"): (3, "tasks/test_guide.py"),
    ("docs/how-to/plans.md", "python"): (1, GUIDE),
    ("docs/how-to/transactions.md", "python"): (3, GUIDE),
    ("docs/how-to/transactions-services.md", "python"): (2, GUIDE),
    ("docs/how-to/transaction-workers.md", "python"): (1, GUIDE),
    ("docs/how-to/transactions-web.md", "python"): (5, "transactions/test_web_guide.py"),
}
"""By page and language: how many of the other blocks a test reads from the page, and which test."""

SAME_PROGRAM = "it listens on a fixed port; {} starts the same program on a free one"
FRAMEWORKS = SAME_PROGRAM.format("system/test_guides.py")
WEB = SAME_PROGRAM.format("transactions/test_web_guide.py")
EXEMPT = {
    ("ARCHITECTURE.md", "the interface"): "a diagram",
    ("docs/internals/sorting.md", "run 1"): "a diagram",
    ("README.md", "make test"): "it runs these tests; system/test_installing.py does the rest",
    ("docs/internals/testing.md", "run_as.sh user"): "it runs these tests",
    ("docs/internals/testing.md", "UNITS=fuzz"): "it takes 40 minutes; fuzz/ runs the same targets",
    ("docs/internals/mutation-gate.md", "tests.mutation.gate"): "a part of make proof",
    ("CONTRIBUTING.md", "python -m build"): "it compiles for minutes, as make bench does",
    ("docs/install.md", "HATCH_BUILD"): "it compiles for minutes, as make bench does",
    ("docs/tutorial.md", "make dev"): "it installs into the tree, and listens on fixed ports",
    ("docs/shop.md", "quorate dev"): "it listens on fixed ports; the shop's test has a cluster",
    ("docs/how-to/console.md", "ssh -L"): "it needs another machine",
    ("docs/how-to/console.md", "quorate console"): "test_tasks_in_browser.py runs it on PostgreSQL",
    ("docs/how-to/frameworks.md", "uvicorn shop:app"): FRAMEWORKS,
    ("docs/how-to/frameworks.md", "gunicorn web:app"): FRAMEWORKS,
    ("docs/how-to/frameworks.md", "celery --app"): "system/test_guides.py starts the same program",
    ("docs/how-to/transactions-web.md", "uvicorn orders:app"): WEB,
    ("docs/how-to/transactions-web.md", "django runserver"): WEB,
    ("docs/how-to/transactions-production.md", "ALTER ROLE"): "transactions/deployments sets it",
    ("docs/how-to/transactions.md", "work travel"): "transactions/test_dying_workers.py runs it",
    ("docs/how-to/patroni.md", "scope: shop"): (
        "it has the addresses and paths of a server; gateways/etcd/test_patroni.py runs the same "
        "settings, which test_documents.py compares"
    ),
    ("docs/how-to/kafka.md", "clusters = old"): "gateways/kafka/programs runs these settings",
    ("docs/how-to/sort.md", "dask://"): "it needs Dask's servers; sorting/test_systems.py has some",
}
"""By page and by words that only this block has: why no test runs it."""
EXEMPT_PAGES = {
    "docs/how-to/kubernetes.md": "it needs Docker and Kubernetes",
    "docs/reference/command-line.md": "usage lines, and examples with the addresses of servers",
}


def untested(blocks: list[Block]) -> Counter[tuple[str, str]]:
    """Count the blocks that no script runs and that are not exempt, by page and language."""
    known = {block for script in SCRIPTS for block in script.blocks()}
    known.update(block_with(page, words) for page, words in EXEMPT)
    return Counter(
        (block.page, block.language)
        for block in blocks
        if block not in known and not (block.language == "python" and block.page in DOCUMENTS)
    )


def test_every_block_runs_or_is_exempt() -> None:
    """If this fails: add a page to DOCUMENTS for Python, or a block to SCRIPTS for the shell."""
    blocks = [block for page in pages() if page not in EXEMPT_PAGES for block in blocks_of(page)]
    assert dict(untested(blocks)) == {name: count for name, (count, _) in RUN_ELSEWHERE.items()}
    for (page, _), (_, test) in RUN_ELSEWHERE.items():
        assert page.rpartition("/")[2].removesuffix(".md") in (ROOT / "tests" / test).read_text()


@pytest.mark.parametrize(
    "code", ["```sh\nls\n```", "```\nls\n```", "- Do:\n  ```js\n  f()\n  ```", "    quorate ring"]
)
def test_a_new_block_is_noticed(code: str) -> None:
    assert untested(blocks_of("docs/how-to/maps.md", f"# Maps\n\n{code}\n")).total() == 1
