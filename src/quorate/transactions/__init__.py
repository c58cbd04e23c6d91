"""Transactions over services and databases: everything happens, or nothing does.

There is no coordinator to deploy. The decision is a commit in the store, and any process that runs
`client.transactions.work()` finishes the transactions of processes that crashed.
"""

from quorate.aliases import install_aliases
from quorate.transactions.call import Call, Operation
from quorate.transactions.plans import Plan, Step
from quorate.transactions.steps.caller import current_call
from quorate.transactions.steps.functions import step
from quorate.transactions.steps.retries import Retry
from quorate.transactions.steps.services import Service
from quorate.transactions.transaction import DistributedTransaction, current_transaction
from quorate.transactions.transactions import Misfit, PartInfo, TransactionInfo, Transactions

__all__ = [
    "Call",
    "DistributedTransaction",
    "Misfit",
    "Operation",
    "PartInfo",
    "Plan",
    "Retry",
    "Service",
    "Step",
    "TransactionInfo",
    "Transactions",
    "current_call",
    "current_transaction",
    "step",
]

install_aliases()
