"""The engines and databases of the tests of transactions."""

from tests.transactions.conftest import databases, url

__all__ = ["databases", "url"]
